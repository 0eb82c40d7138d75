package queuesim

import (
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// purges is a queue that keeps order, and is purged while its members work.
type purges struct {
	*world
	settings share.Settings
	store    *store
	log      topic
	facts    []purgeFact
	leader   *leader
}

type purgeFact struct {
	accepted bool
	// selected is set when a purge has found the record unlocked, and purged when that purge was saved.
	selected, purged bool
}

func newPurges(w *world) *purges {
	u := &purges{world: w, store: &store{world: w, machine: sharepartition.NewStore()}, leader: &leader{}}
	u.settings = share.Settings{DeliveriesMax: share.Unlimited, LockDuration: 60_000, LocksMax: 100, Ordered: true, EntriesMax: 14 + w.rng.IntN(60)}
	w.every(20*time.Millisecond, func() {
		if !w.faultsEnded {
			u.log.add(w.now(), fmt.Append(nil, w.rng.IntN(6)), nil)
			u.facts = append(u.facts, purgeFact{})
		}
	})
	w.every(5*time.Millisecond, u.tickLeader)
	w.every(30*time.Millisecond, u.fetch)
	w.every(400*time.Millisecond, u.purge)
	return u
}

func (u *purges) elect() { u.leader = &leader{epoch: u.leader.epoch + 1} }

// tickLeader claims the state, or saves it.
func (u *purges) tickLeader() {
	l := u.leader
	if l.partition != nil {
		l.partition.Tick(u.now())
		if l.partition.Unsaved() {
			change, number := l.partition.Change()
			l.change, l.nextCallAt = &share.Call{Op: share.Save, Owner: l.owner, Number: number, State: change}, 0
		}
	}
	if u.now() < l.nextCallAt {
		return
	}
	l.nextCallAt = u.now() + 50
	if l.partition == nil {
		owner := u.rng.Uint64()
		l.owner = owner
		u.store.call(share.Call{Op: share.Claim, LeaderEpoch: l.epoch, Owner: owner, End: int64(len(u.log))}, func(a share.Response) {
			if a.Code == kerr.None && l.owner == owner && l.partition == nil {
				l.partition, l.locks, l.onSaved = sharepartition.NewPartition(u.now(), group, &u.settings, a.State), map[int64]*recordLock{}, map[int64][]func(){}
			}
		})
	} else if c := l.change; c != nil {
		u.store.call(*c, func(a share.Response) {
			switch {
			case l.change != c || l != u.leader:
			case a.Code == kerr.FencedStateEpoch:
				u.elect()
			case a.Code == kerr.None:
				l.change = nil
				l.partition.Saved(u.now())
				for _, then := range l.onSaved[c.Number] {
					then()
				}
			}
		})
	}
}

func (u *purges) fetch() {
	l, f := u.leader, sharepartition.Fetch{Holder: 1, Records: 1 + u.rng.IntN(4), Bytes: 1 << 20, Strict: true}
	f.Prefers = share.Preference(u.rng.IntN(int(share.NewOnly)))
	for l.partition != nil {
		from, ok := l.partition.NextReadOffset(&f)
		g := u.log.page(u.rng, from)
		if !ok || g == nil {
			return
		}
		l.partition.Acquire(u.now(), &f, g)
		for _, d := range f.Got {
			u.assert(!u.facts[d.Offset].purged, "offset %d is delivered after its purge", d.Offset)
			for offset := range l.locks {
				u.assert(string(u.log[offset].Key) != string(d.Key), "key %s is held twice after a purge", d.Key)
			}
			l.locks[d.Offset] = &recordLock{}
			u.engine.After(sim.Exp(u.rng, 100*time.Millisecond), func() { u.acknowledge(l, d.Offset) })
		}
	}
}

func (u *purges) acknowledge(l *leader, offset int64) {
	ack := share.Ack{First: offset, Last: offset, Verdicts: []int8{share.Accept}}
	if u.drawFault(0.4) {
		ack.Verdicts[0], ack.Wait = share.Release, u.rng.Int64N(2)*500
	}
	_, code, why := l.partition.Acknowledge(u.now(), 1, []share.Ack{ack})
	u.assert(code == kerr.None, "the verdict on offset %d is refused: %s", offset, why)
	delete(l.locks, offset)
	if ack.Verdicts[0] == share.Accept {
		u.facts[offset].accepted = true
	}
}

func (u *purges) purge() {
	l := u.leader
	if l.partition == nil || u.faultsEnded {
		return
	}
	var selected []int
	for offset := range u.facts {
		if l.locks[int64(offset)] != nil {
			u.engine.Mark("purge spared")
		} else {
			u.facts[offset].selected, selected = true, append(selected, offset)
		}
	}
	before := l.partition.Tally(u.now(), 0)
	n, unread := l.partition.Purge(int64(len(u.log)))
	n -= before.Ready + before.Retrying + before.Blocked
	u.assert(unread == before.Next && n >= 0 && n <= before.Locked-int64(len(l.locks)), "a purge counts %d more than %+v", n, before)
	confirm := func(then func()) {
		change := l.partition.ForceChange()
		l.onSaved[change] = append(l.onSaved[change], then)
	}
	confirm(func() {
		confirm(func() {
			u.engine.Mark("purged")
			for _, offset := range selected {
				u.facts[offset].purged = true
			}
		})
	})
}

func (u *purges) final() {
	for offset, f := range u.facts {
		u.assert(f.accepted || f.selected, "offset %d was neither handled nor purged", offset)
	}
}

// cancelSome now and then cancels or hides messages. It asks for any in the log, as an administrator with an old list
// does.
func (d *delays) cancelSome() {
	if !d.drawFault(0.05) || len(d.log) == 0 {
		return
	}
	var asked []delay.Entry
	for _, r := range d.log[max(len(d.log)-d.rng.IntN(40), 0):] {
		if e, _, ok := delay.EntryOf(&r.Record); ok && sim.Chance(d.rng, 0.2) {
			asked = append(asked, e)
		}
	}
	cancellation := d.schedule.PrepareCancellation(&d.staging, []string{"", group}[d.rng.IntN(2)], asked)
	key, value := cancellation.Encode()
	d.log.add(d.clock(), key, value)
	d.schedule.Cancel(cancellation)
	for _, offset := range cancellation.Offsets {
		m := d.messages[string(d.log[offset].Key)]
		d.assert(m.arrivals == 0, "message %s is cancelled after it has arrived", d.log[offset].Key)
		m.hidden = m.hidden || cancellation.Queue != ""
		if cancellation.Queue == "" {
			m.cancelled = true
			d.engine.Mark("cancelled")
		}
	}
}

// skipHeaders returns the headers that hide a leaving message: those that it has, and those that it gains.
func (d *delays) skipHeaders(r *share.Record) (headers []string) {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == share.HeaderSkip {
			headers = append(headers, string(k), string(v))
		}
	}
	for _, h := range d.schedule.Cancellations.Headers(r.Offset, []byte(topicName)) {
		headers = append(headers, h.Key, string(h.Value))
	}
	return headers
}

// checkCancelled checks a message that arrives in its topic.
func (d *delays) checkCancelled(m *delayed, r *share.Record) {
	var arrived topic
	var all share.Settings
	arrived.add(0, nil, nil, d.skipHeaders(r)...)
	d.assert(!m.cancelled, "message %s arrives, and was cancelled", r.Key)
	d.assert(all.Takes(group, topicName, &arrived[0]) != m.hidden, "message %s is hidden: %v", r.Key, m.hidden)
	d.assert(all.Takes("another", topicName, &arrived[0]), "message %s is hidden from others", r.Key)
	if m.hidden {
		d.engine.Mark("hidden")
	}
}
