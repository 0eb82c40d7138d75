package queuesim

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// names gives some of the delayed messages a name, and knows which of them may and must be replaced.
type names struct {
	rng      *rand.Rand
	versions [][]*version // by name, in the order of sending
	steps    int          // of the clock, so far
	// trimTo is the offset below which the leader may have deleted its log.
	trimTo int64
}

// version is a delayed message with a name.
type version struct {
	*delayed
	key            string
	wait, sent     int64
	firstDue       int64
	steps          int // of the clock, before it was sent
	stepsToArrival int // of the clock, before it arrived
}

func newNames(w *world) *names {
	rng := w.engine.Rand("names")
	return &names{rng: rng, versions: make([][]*version, 1+rng.IntN(20))}
}

// drawName returns the headers of a new message, which has a name now and then.
func (d *delays) drawName(key string, wait int64) []string {
	n := d.names
	if !sim.Chance(n.rng, 0.4) {
		return nil
	}
	name := n.rng.IntN(len(n.versions))
	m := d.messages[key]
	m.version = &version{delayed: m, key: key, wait: wait, sent: d.clock(), firstDue: m.due, steps: n.steps}
	n.versions[name] = append(n.versions[name], m.version)
	return []string{share.HeaderID, fmt.Sprint(name), share.HeaderReplace, "1"}
}

// nameHeaders returns the headers that a named message has when it is appended again.
func (d *delays) nameHeaders(r *share.Record, pending *delay.PendingBatch) []string {
	id := share.ReplacingID(&r.Record)
	if id == nil {
		return nil
	}
	first, _ := delay.FirstOf(&r.Record)
	headers := []string{share.HeaderID, string(id), share.HeaderReplace, "1", delay.HeaderFirst, fmt.Sprint(first)}
	if passed := delay.PassedDeadline(&r.Record, pending, d.clock()); passed != share.Never {
		d.engine.Mark("named and due")
		headers = append(headers, delay.HeaderDue, fmt.Sprint(passed))
	}
	return headers
}

// cancelReplaced saves the losers, and then notes how far the log may be trimmed.
func (d *delays) cancelReplaced() {
	for c := d.schedule.Replaced(&d.staging, d.outbox); c != nil; c = d.schedule.Replaced(&d.staging, d.outbox) {
		key, value := c.Encode()
		d.log.add(d.clock(), key, value)
		d.schedule.Cancel(c)
		d.engine.Mark("replaced")
	}

	// A leader trims only after it has indexed its copies. queuehost stops at a failed append to its own log.
	plan := d.outbox.Plan(d.schedule.Progress)
	if slices.ContainsFunc(plan.Pending, func(p *delay.PendingBatch) bool { return p.Topic == "" }) {
		return
	}
	d.names.trimTo = plan.Start()
	if staged, ok := d.staging.NextReadOffset(); ok {
		d.names.trimTo = min(d.names.trimTo, staged)
	}
	d.schedule.Names.Trim(d.names.trimTo)
}

// checkNames checks the named messages in the end.
func (d *delays) checkNames() {
	for _, versions := range d.names.versions {
		for i, v := range versions {
			mayBeReplaced := false
			for _, later := range versions[i+1:] {
				mayBeReplaced = mayBeReplaced || (v.wait > 0 && !later.uncommitted)
				d.assert(v.arrivals == 0 || !later.surelyReplaces(v), "message %s arrives, and %s has replaced it", v.key, later.key)
			}
			d.assert(v.arrivals > 0 || v.uncommitted || v.cancelled || mayBeReplaced, "named message %s is lost", v.key)
		}
	}
}

// surelyReplaces reports whether v was sent before an earlier message that has arrived was due, by a steady clock. A
// transaction replaces only when it commits, so there the clock must be steady for longer.
func (v *version) surelyReplaces(earlier *version) bool {
	inTime := v.steps == earlier.steps && v.sent < earlier.firstDue
	if v.staged {
		return inTime && !v.uncommitted && !v.cancelled && earlier.stepsToArrival == v.steps
	}
	return inTime
}
