package queuesim

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// grace is the period of grace. The registry's clock runs speed times as fast as the world's.
const (
	grace = 60_000
	speed = 100
)

// registry is a coordinator, and receivers that come and go. Receiver 0 is plain: it overwrites the keys before it
// joins.
type registry struct {
	*world
	settings  share.Settings
	receivers []*receiver
	lookedAt  int64
}

type receiver struct {
	receiverConfig share.ReceiverConfig
	running, heard bool
	joined         bool  // it has a receiver config that the registry has to keep
	since          int64 // when this coordinator first heard of it
	missed         int64 // for how long others have run without it
}

func newRegistry(w *world) *registry {
	r := &registry{world: w, settings: share.Settings{Grace: grace}}
	for _, subject := range []string{"old", "mail", "sms", "fax"} {
		r.receivers = append(r.receivers, &receiver{receiverConfig: share.ReceiverConfig{
			Topic: "orders", Filter: share.Filter{Subjects: []string{subject}},
			Guarantees: share.Guarantees{Ordered: sim.Chance(w.rng, 0.4), DurableLocks: sim.Chance(w.rng, 0.4), DuplicateWindow: w.rng.Int64N(3)},
		}})
	}
	r.toggle(1)
	w.every(500*time.Millisecond, func() {
		if i := w.rng.IntN(len(r.receivers)); !w.faultsEnded || r.receivers[i].running != (i == 1) {
			r.toggle(i)
		}
	})
	w.every(30*time.Millisecond, func() {
		if i := w.rng.IntN(len(r.receivers)); r.receivers[i].running {
			r.heartbeat(i)
		}
	})
	return r
}

// move gives the group to a new coordinator, which knows the members but not their receiver configs.
func (r *registry) move() {
	for _, m := range r.receivers {
		m.heard = false
	}
}

func (r *registry) setKeys(keys share.ReceiverConfig) {
	r.settings.Filter, r.settings.Ordered, r.settings.DurableLocks, r.settings.DuplicateWindow = keys.Filter, keys.Ordered, keys.DurableLocks, keys.DuplicateWindow
}

// elapse returns the time, and counts it against the receivers that are missing while others run.
func (r *registry) elapse() int64 {
	now := r.now() * speed
	busy := slices.ContainsFunc(r.receivers, func(m *receiver) bool { return m.running })
	for _, m := range r.receivers {
		if m.running {
			m.missed = 0
		} else if busy {
			m.missed += now - r.lookedAt
		}
	}
	r.lookedAt = now
	return now
}

func (r *registry) toggle(i int) {
	r.elapse()
	m := r.receivers[i]
	if m.running, m.heard, m.joined = !m.running, false, true; i == 0 && m.running {
		r.setKeys(m.receiverConfig)
	}
	r.heartbeat(i)
}

func (r *registry) heartbeat(i int) {
	now, m := r.elapse(), r.receivers[i]
	if !m.heard {
		m.heard, m.since = true, now
	}
	a := share.Membership{Since: m.since}
	for j, other := range r.receivers {
		switch {
		case !other.running:
		case !other.heard:
			a.Unknown = true
		case j == 0:
			a.Plain = true
		default:
			a.ReceiverConfigs = append(a.ReceiverConfigs, other.receiverConfig.ID())
		}
	}
	var own *share.ReceiverConfig
	if i > 0 && m.running {
		own = &m.receiverConfig
	}
	wasPlain := r.settings.Registry != nil && r.settings.Registry.Plain
	next, keys, lapsed := r.settings.UpdateRegistry(now, own, a)
	var err error
	r.settings.Registry, err = share.ParseRegistry(share.JSON(next))
	r.assert(err == nil, "a registry cannot be read: %v", err)
	r.setKeys(keys)
	if len(lapsed) > 0 {
		r.engine.Mark("receiver config lapsed")
	}
	if wasPlain && !next.Plain {
		r.engine.Mark("keys restored")
	}
	r.check()
}

func (r *registry) check() {
	set := r.settings.For("orders")
	for i, m := range r.receivers {
		subject := m.receiverConfig.Filter.Subjects[0]
		kept := (r.settings.Registry.Plain && slices.Contains(r.settings.Filter.Subjects, subject)) ||
			slices.ContainsFunc(r.settings.Registry.ReceiverConfigs, func(l share.Listed) bool { return slices.Contains(l.Filter.Subjects, subject) })
		r.assert(kept || !m.joined || (!m.running && m.missed >= grace), "the filter of receiver %d has ended after %d ms", i, m.missed)
		if !m.running && kept {
			r.engine.Mark("receiver config waits")
		}
		holds := (set.Ordered || !m.receiverConfig.Ordered) && (set.DurableLocks || !m.receiverConfig.DurableLocks) && set.DuplicateWindow >= m.receiverConfig.DuplicateWindow
		r.assert(holds || !m.running, "a guarantee of receiver %d does not hold", i)
	}
}

// final finds the queue as its last receiver asks.
func (r *registry) final() {
	keys := r.settings.PlainConfig()
	r.assert(len(r.settings.Registry.ReceiverConfigs) == 1 && keys.SameSelection(&r.receivers[1].receiverConfig), "the registry ends as %s", share.JSON(r.settings.Registry))
}
