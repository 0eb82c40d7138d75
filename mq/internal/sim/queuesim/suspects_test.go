package queuesim

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// suspicion is what an observer knows about a record's deliveries to members that know suspects.
type suspicion struct {
	last *held // the newest delivery
	// flying is set from when a member has begun that until a verdict or a retirement.
	flying bool
	alone  int16 // the count of the last delivery that has begun alone, unless it was given back
	blame  int16 // deliveries that may count against the record
}

// ended notes a verdict.
func (s *suspicion) ended(k *held, counts bool) {
	if counts && k.mode != share.Alone {
		s.blame++
	}
	s.flying = false
	if !counts {
		s.alone = min(s.alone, k.count-1)
	}
}

func (q *queue) mode() share.Mode {
	if !q.isolates {
		return share.Plain
	}
	return []share.Mode{share.StopAtSuspect, share.StopAtSuspect, share.SkipSuspects, share.Alone}[q.r.IntN(4)]
}

// countIfCut returns how many deliveries count once one has ended without a verdict.
func (q *queue) countIfCut(k *held, blamed bool) int16 {
	switch {
	case k.cut || k.mode == share.Plain || (k.mode == share.Alone && blamed):
		return k.count
	case q.set.DurableLocks:
		return max(k.count-1, min(k.count, q.set.DeliveriesMax-1))
	}
	return k.count - 1
}

func (q *queue) cutShort(l *leader, k *held) {
	k.count, k.cut = q.countIfCut(k, l.innocent == nil), true
}

// expireLocks notes the locks that the leader is about to find run out.
func (q *queue) expireLocks(l *leader) {
	for _, k := range l.locks {
		if k.holder != 0 && !k.cut && k.until <= q.now() {
			q.cutShort(l, k)
		}
	}
}

// leave ends a member's session.
func (q *queue) leave(l *leader, h share.Holder, closed bool) {
	l.p.Leave(h, closed)
	l.p.CloseWindow()
	for offset, k := range l.locks {
		switch {
		case k.holder != h || k.cut || (!closed && q.set.DurableLocks):
			continue
		case closed:
			q.facts[offset].ended(k, true)
		default:
			q.cutShort(l, k)
		}
		k.holder = 0
	}
}

// retire has a leader hand over gracefully. The next one may still come before that is saved.
func (q *queue) retire(l *leader) {
	if l.p == nil {
		return
	}
	l.innocent = map[int64]bool{}
	for _, offset := range slices.Sorted(maps.Keys(l.locks)) {
		if k := l.locks[offset]; k.holder != 0 && !k.cut {
			l.innocent[offset] = k.mode != share.Alone
			q.facts[offset].ended(k, false)
			q.e.Mark("retired")
		}
	}
	l.p.Retire()
}

func (q *queue) checkChange(l *leader, change *share.State) {
	q.want(l.innocent == nil || change.Window == 0, "a leader that has retired leaves a window of %d", change.Window)
	for _, r := range change.Runs {
		q.want(!r.Suspect || !l.innocent[r.First], "%d is a suspect after a graceful end", r.First)
		if r.More {
			q.e.Mark("backlog")
		}
	}
}

// checkCompany checks a new delivery against the one before it.
func (q *queue) checkCompany(d share.Delivery, k *held) {
	f := q.facts[d.Offset]
	q.want(!f.flying || k.mode == share.Alone, "%d was in flight, and comes again in company", d.Offset)
	q.want(d.Count > f.alone, "%d has the count %d again after it ran alone", d.Offset, d.Count)
	if f.flying && f.last.epoch != k.epoch {
		q.e.Mark("alone after a leader")
	}
	f.last = k
	if k.mode == share.Alone {
		f.blame++
	}
}

// began notes that a member has got its record.
func (q *queue) began(l *leader, d share.Delivery, k *held) {
	f := q.facts[d.Offset]
	if k.mode == share.Plain || f.last != k || k.holder == 0 || l.innocent != nil {
		return
	}
	f.flying = true
	if k.mode == share.Alone {
		f.alone = d.Count
		q.e.Mark("alone")
	}
}

// checkBlame checks that a record is not given up for deliveries that others may have cut short.
func (q *queue) checkBlame(letter share.Letter) {
	least := q.set.DeliveriesMax
	if q.set.DurableLocks {
		least = 1
	}
	q.want(!q.isolates || letter.Fate != share.Exhausted || q.facts[letter.Offset].blame >= least, "%+v is given up for the crashes of others", letter)
}
