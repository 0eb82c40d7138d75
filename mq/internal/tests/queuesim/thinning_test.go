package queuesim

import (
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// This file removes from a queue's log whatever thinning may remove, as early as it may. The queue's own checks then
// show that no message is lost, and that new leaders still tell duplicates. A reminder is a message with an id and a
// long delay. The file also bounds the bytes that stay, in the log of delayed messages too.

// thinning is what the replicas of a queue's partition know.
type thinning struct {
	*queue
	horizon sharepartition.Horizon
	ids     map[string]share.IDNeeds
	passes  int

	waitingIDs   []string // of the reminders
	searches     bool     // the leader searches for the messages that repeat its old ids
	unrepeatable sharepartition.Unrepeatable
}

func newThinning(q *queue, d *delays) *thinning {
	t := &thinning{queue: q, ids: map[string]share.IDNeeds{}}
	q.every(100*time.Millisecond, t.thin)
	q.every(100*time.Millisecond, d.checkBytes)
	if q.settings.DuplicateWindow > 0 && sim.Chance(q.rng, 0.7) {
		q.reminders = []int64{q.now() - q.rng.Int64N(2)*60_000} // it is never due
		t.waitingIDs = []string{fmt.Sprint(q.rng.IntN(200))}
		q.engine.After(sim.Exp(q.rng, 2*time.Second), t.sendReminders)
		t.searches = sim.Chance(q.rng, 0.6)
	}
	if t.searches {
		q.every(400*time.Millisecond, t.search)
	}
	return t
}

// sendReminders sends some messages that are due shortly before the faults end.
func (t *thinning) sendReminders() {
	sent := t.now()
	wait := faultPhase - 500*time.Millisecond - t.engine.Now()
	if wait < time.Second {
		return
	}

	t.reminders = append(t.reminders, sent)
	for range 40 {
		t.waitingIDs = append(t.waitingIDs, fmt.Sprint(t.rng.IntN(200)))
	}
	t.engine.After(wait, func() {
		due := t.waitingIDs[1:]
		t.reminders = t.reminders[:1]
		t.waitingIDs = t.waitingIDs[:1]
		for _, id := range due {
			f := &fact{wanted: !t.noteID(id, sent), subject: "orders.new.eu", expires: share.Never}
			t.facts = append(t.facts, f)
			t.log.add(t.now(), nil, nil, share.HeaderSubject, f.subject, share.HeaderID, id, share.HeaderDelayed, fmt.Sprint(t.now()-sent))
		}
	})
}

// search takes the steps of a search for ids, with pauses in which reminders become due and leaders change.
func (t *thinning) search() {
	p := t.leaders[0].partition
	if p == nil {
		return
	}
	search := p.BeginIDSearch(t.now() - delayMax)
	if search == nil {
		return
	}
	readLog := func() {
		for i := range t.log[search.From():] {
			search.NoteRecord(&t.log[search.From()+int64(i)])
		}
		t.unrepeatable = search.Result()
		if len(t.unrepeatable.Offsets) > 0 {
			t.engine.Mark("ids searched")
		}
	}
	t.engine.After(sim.Exp(t.rng, 200*time.Millisecond), func() {
		for _, id := range t.waitingIDs {
			search.NoteWaiting(share.IDHash([]byte(id)))
		}
		t.engine.After(sim.Exp(t.rng, 100*time.Millisecond), readLog)
	})
}

// sendTimes returns when the messages that are not in the log yet were sent, or will be.
func (q *queue) sendTimes() intervals.Set {
	times := intervals.From(q.now() - delayMax)
	for _, sent := range q.reminders {
		times = times.Union(intervals.Of(sent, sent+1))
	}
	return times
}

func (t *thinning) thin() {
	if p := t.leaders[0].partition; p != nil && (len(t.reminders) > 0 || p.HasBacklog()) {
		t.horizon.Unrepeatable = t.unrepeatable
		ids, ok := p.IDNeeds(t.horizon)
		if ok {
			t.horizon = sharepartition.Horizon{End: int64(len(t.log)), Sent: t.sendTimes()}
		} else if t.unrepeatable.From > 0 {
			ids, ok = p.IDNeeds(sharepartition.Horizon{End: t.unrepeatable.From, Sent: intervals.From(0), Unrepeatable: t.unrepeatable})
		}
		if ok {
			p.ForgetIDsBefore(ids)
			t.ids[group] = ids
		}
	}

	t.passes++ // every second one judges single records
	needs := share.NewNeeds()
	needs.Groups = t.store.machine.GroupNeeds(share.Part{}, t.passes%2 == 0)
	unneeded := needs.Finished(topicName, 0, []string{group}).Without(needs.Remembered(t.ids))

	kept, unsettled := 0, 0
	for offset, f := range t.facts {
		r := &t.log[offset]
		if r.Raw != nil && unneeded.Has(&r.Record) {
			t.assert(f.finished || !f.wanted, "%d is thinned away, and is not finished", offset)
			t.engine.Mark("thinned")
			if unneeded.Candidates.Contains(r.Offset) {
				t.engine.Mark("thinned by key")
			}
			*r = share.Record{}
		}
		kept += len(r.Raw)
		if !f.finishSaved || !f.finished || f.deadLettered {
			unsettled += len(r.Raw)
		}
	}

	if t.settings.DuplicateWindow == 0 && t.settings.EntriesMax == 0 {
		t.assert(kept <= 2*unsettled+500, "the log keeps %d bytes for %d unfinished ones", kept, unsettled)
	}
}

// final checks that the reminder which is never due keeps only ids from around its sending, and after a search only its
// own.
func (t *thinning) final() {
	for i := range t.log {
		r := &t.log[i]
		if r.Raw == nil {
			continue
		}
		sent, _ := share.SentAt(r)
		near := func(sent int64) bool {
			return len(t.reminders) > 0 && sent <= t.reminders[0]+t.settings.DuplicateWindow
		}
		hasNearCopy := slices.ContainsFunc(t.sent[idOf(r)], func(first int64) bool { return near(first - t.settings.DuplicateWindow) })
		t.assert(near(sent) || hasNearCopy, "%d stays in the log, and nobody needs it", i)
		t.assert(!t.searches || idOf(r) == t.waitingIDs[0], "%d stays in the log, and no reminder has its id", i)
	}
}

func idOf(r *share.Record) string {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == share.HeaderID {
			return string(v)
		}
	}
	return ""
}

// checkRewrite checks that no message that has arrived or is cancelled lies behind one that has waited for too long.
func (d *delays) checkRewrite() {
	var oldest *share.Record
	for _, r := range d.log[d.schedule.Floor:d.schedule.Indexed()] {
		m := d.messages[string(r.Key)]
		if m == nil {
			continue
		}
		if oldest == nil { // a leader that has nothing to do has its Floor at a waiting message
			oldest = &r
		}
		isOverdue := d.clock() > oldest.Timestamp+d.limits.RewriteAge && d.clock() >= d.schedule.Done.Time
		d.assert(m.arrivals == 0 || !isOverdue, "message %s has arrived, and stays behind message %s", r.Key, oldest.Key)
	}
}

// checkBytes bounds the log whenever its leader has nothing to do.
func (d *delays) checkBytes() {
	wakeAt := d.schedule.WakeAt(d.clock())
	if d.inRound || d.schedule.At > 0 || wakeAt <= d.clock() || wakeAt == share.Never {
		return
	}

	d.checkRewrite()
	var kept, waiting int64
	for _, r := range d.log[d.schedule.Floor:d.schedule.Indexed()] {
		size := int64(len(r.Raw)) + 64
		if m := d.messages[string(r.Key)]; m != nil && m.arrivals == 0 {
			waiting += size
		}
		if waiting > 0 {
			kept += size
		}
	}
	d.assert(kept <= 2*(waiting+d.limits.SlackBytes), "the log of delayed messages keeps %d bytes for %d that wait", kept, waiting)
}
