package queuesim

import (
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// This file checks that suspects are found, that they wait, that a last try is fetched alone, and that no record is
// given up for the crashes of others.

// suspicion is what an observer knows about a record's deliveries to members that know suspects.
type suspicion struct {
	last *recordLock // the newest delivery
	// inFlight counts the deliveries that members have begun since the last verdict or retirement.
	inFlight         int
	inFlightSince    int64 // when the last of those was locked; a lock that has reached no member earns no wait
	lastAloneCount   int16 // the count of the last delivery that has begun alone, unless it was given back
	blamedDeliveries int16 // deliveries that may count against the record
}

// ended notes a verdict.
func (s *suspicion) ended(k *recordLock, counts bool) {
	if counts && k.mode != share.Alone {
		s.blamedDeliveries++
	}
	s.inFlight = 0
	if !counts {
		s.lastAloneCount = min(s.lastAloneCount, k.count-1)
	}
}

func (q *queue) mode() share.Mode {
	if !q.isolatesSuspects {
		return share.Plain
	}
	return []share.Mode{share.StopAtSuspect, share.StopAtSuspect, share.SkipSuspects, share.Alone}[q.rng.IntN(4)]
}

// uptime is that of a member in a crash loop, or of an old one.
func (q *queue) uptime() int64 {
	if q.drawFault(0.2) {
		return share.CrashWaitMin - 1
	}
	return q.now()
}

// retrySuspects clears the crashes of most waiting suspects, whose waits would otherwise outlast the faults.
func (q *queue) retrySuspects() {
	p := q.leaders[0].partition
	if p == nil || q.faultsEnded {
		return
	}
	for _, a := range p.Retrying(q.now(), 0, len(q.log)) {
		if strings.Contains(a.LastError, "crashes") && a.Offset%4 > 0 {
			f := q.facts[a.Offset]
			f.inFlight = 0
			f.last = nil // a delivery that reaches its member only now counts no more
			p.RetryNow(q.now(), func(offset int64) bool { return offset == a.Offset })
		}
	}
}

// countIfInterrupted returns how many deliveries count once one has ended without a verdict.
func (q *queue) countIfInterrupted(k *recordLock, blamed bool) int16 {
	switch {
	case k.interrupted || k.mode == share.Plain || (k.mode == share.Alone && blamed):
		return k.count
	case q.settings.DurableLocks:
		return max(k.count-1, min(k.count, q.settings.DeliveriesMax-1))
	}
	return k.count - 1
}

func (q *queue) interruptDelivery(l *leader, k *recordLock) {
	k.count, k.interrupted = q.countIfInterrupted(k, l.inFlightAtRetirement == nil), true
}

// expireLocks notes the locks that the leader is about to find run out.
func (q *queue) expireLocks(l *leader) {
	for _, k := range l.locks {
		if k.holder != 0 && !k.interrupted && k.until <= q.now() {
			q.interruptDelivery(l, k)
		}
	}
}

// leave ends a member's session.
func (q *queue) leave(l *leader, h sharepartition.Holder, closed bool) {
	l.partition.Leave(q.now(), h, closed)
	l.partition.CloseWindow()
	for offset, k := range l.locks {
		switch {
		case k.holder != h || k.interrupted || (!closed && q.settings.DurableLocks):
			continue
		case closed:
			q.facts[offset].ended(k, true)
		default:
			q.interruptDelivery(l, k)
		}
		k.holder = 0
	}
}

// retire has a leader hand over gracefully. The next one may still come before that is saved.
func (q *queue) retire(l *leader) {
	if l.partition == nil {
		return
	}
	l.inFlightAtRetirement = map[int64]share.Crashes{}
	for _, offset := range slices.Sorted(maps.Keys(l.locks)) {
		if k := l.locks[offset]; k.holder != 0 && !k.interrupted {
			l.inFlightAtRetirement[offset] = k.crashes
			q.facts[offset].ended(k, false)
			q.engine.Mark("retired")
		}
	}
	l.partition.Retire()
}

func (q *queue) checkChange(l *leader, change *share.State) {
	q.assert(l.inFlightAtRetirement == nil || change.Window == 0, "a leader that has retired leaves a window of %d", change.Window)
	for _, r := range change.Runs {
		crashes, inFlight := l.inFlightAtRetirement[r.First]
		q.assert(!inFlight || r.Crashes <= crashes, "%d counts a crash for a graceful end", r.First)
		if r.HasBacklog {
			q.engine.Mark("backlog")
		}
	}
}

// checkSuspect checks a new delivery against the one before it.
func (q *queue) checkSuspect(by *sharepartition.Fetch, d sharepartition.Delivery, k *recordLock) {
	f := q.facts[d.Offset]
	q.assert(f.inFlight == 0 || d.Crashes > 0, "%d was in flight, and is no suspect", d.Offset)
	if f.inFlight >= share.CrashesToWait {
		q.assert(by.Uptime >= share.CrashWaitMin, "%d was in flight twice, and goes to a member that has just started", d.Offset)
		q.assert(q.now() >= f.inFlightSince+share.CrashWaitMin, "%d was in flight twice, and has not waited", d.Offset)
		q.engine.Mark("suspect waited")
	}
	q.assert(f.inFlight < share.CrashesToWait || k.mode == share.Alone, "%d has a last try, and is not fetched alone", d.Offset)
	q.assert(k.mode != share.Alone || f.delivered >= share.CrashesToWait, "%d has a last try too early", d.Offset)
	q.assert(d.Count > f.lastAloneCount, "%d has the count %d again after it ran alone", d.Offset, d.Count)
	if f.inFlight >= share.CrashesToWait && f.last.epoch != k.epoch {
		q.engine.Mark("alone after a leader")
	}
	f.last = k
	if k.mode == share.Alone {
		f.blamedDeliveries++
	}
}

// began notes that a member has got its record.
func (q *queue) began(l *leader, d sharepartition.Delivery, k *recordLock) {
	f := q.facts[d.Offset]
	if k.mode == share.Plain || f.last != k || k.holder == 0 || l.inFlightAtRetirement != nil {
		return
	}
	f.inFlight++
	f.inFlightSince = k.began
	if k.mode == share.Alone {
		f.lastAloneCount = d.Count
		q.engine.Mark("alone")
	}
}

// checkBlame checks that a record is not given up for deliveries that others may have cut short.
func (q *queue) checkBlame(letter share.Letter) {
	least := q.settings.DeliveriesMax
	if q.settings.DurableLocks {
		least = 1
	}
	q.assert(!q.isolatesSuspects || letter.Fate != share.Exhausted || q.facts[letter.Offset].blamedDeliveries >= least, "%+v is given up for the crashes of others", letter)
}
