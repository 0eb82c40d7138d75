package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// This file tells an administrator what has become of single records.
//
// An unfinished record below firstUnread has an entry in the Partition, unless it is in a backlog: a range of the log
// in which records wait behind an earlier record of their key. Records from firstUnread on have neither.

// Target is what a Partition has to know of a record to find or cancel it. Unlike a Record it keeps no page in memory.
type Target struct {
	Offset int64
	key    uint64 // the hash by which the record is ordered
	taken  bool   // the record is for this group, unless it is a duplicate
}

// TargetOf returns the Target of a record of a topic.
func TargetOf(s *share.Settings, group, topic string, r *share.Record) Target {
	return Target{Offset: r.Offset, key: keyOf(r), taken: s.Takes(group, topic, r)}
}

// FirstUnread returns the offset up to which the queue has read its log.
func (p *Partition) FirstUnread() int64 { return p.firstUnread }

// FirstCandidate returns an offset below which all records are finished, in constant time.
func (p *Partition) FirstCandidate() int64 { return p.candidates(0, 0, nil).Next }

// Candidates returns the offsets that may be unfinished, and that a search therefore has to read. The caller steps
// through them with State.NextUnfinished, beginning at from.
func (p *Partition) Candidates(from int64) share.State {
	return p.candidates(from, len(p.entries), func(e *entry) bool { return e.phase != gone })
}

// WaitingCandidates is Candidates for a search that wants about n ready or blocked records. It leaves out the retrying
// ones, of which there may be very many.
func (p *Partition) WaitingCandidates(now, from int64, n int) share.State {
	return p.candidates(from, n, func(e *entry) bool { return e.phase != gone && p.statusOfEntry(now, e) != share.StatusRetrying })
}

// candidates looks at the entries from an offset on, until n are wanted. Every later offset is then a candidate.
func (p *Partition) candidates(from int64, n int, wanted func(*entry) bool) share.State {
	s := share.State{Next: p.firstUnread}
	if len(p.backlogs.byKey) > 0 {
		s.Next = min(s.Next, p.backlogs.from)
	}
	for i := p.entryIndex(from); i < len(p.entries); i++ {
		e := &p.entries[i]
		if n == 0 {
			s.Next = min(s.Next, e.offset)
			break
		}
		if wanted(e) {
			s.Add(share.Run{First: e.offset, Last: e.offset})
			n--
		}
	}
	return s
}

// StatusOf returns a record's status and its deliveries. Attempt.At is 0 unless the record is locked or retrying.
func (p *Partition) StatusOf(now int64, t Target) (share.Status, Attempt) {
	status, a := p.statusAndAttempt(now, t)
	if p.rotation == nil || (status != share.StatusReady && status != share.StatusBlocked) {
		return status, a
	}

	reason := p.keyWaitReason(now, t.key)
	if blocksKey(reason) {
		status = share.StatusBlocked
	}
	if a.LastError != "" {
		reason += "; its last error: " + a.LastError
	}
	a.LastError = reason
	return status, a
}

func (p *Partition) statusAndAttempt(now int64, t Target) (share.Status, Attempt) {
	a := Attempt{Offset: t.Offset}
	e := p.findEntry(t.Offset)
	if e == nil {
		return p.statusWithoutEntry(t), a
	}

	status := p.statusOfEntry(now, e)
	a.Deliveries = int(e.deliveries)
	a.LastError = p.stats.lastError(e.offset)
	if e.phase == locked {
		a.At = e.since
		a.Deliveries++ // the entry counts only the deliveries that have ended
	} else if e.awaitsItsHolder() {
		a.Deliveries = e.begunDeliveries()
	} else if status == share.StatusRetrying {
		a = p.nextAttempt(now, e)
	}
	return status, a
}

func (p *Partition) statusOfEntry(now int64, e *entry) share.Status {
	switch {
	case e.phase == gone:
		return share.StatusFinished
	case e.cancelled:
		return share.StatusCancelled
	case e.fate.GivesUp(): // the dead letter is not written yet
		return share.StatusDying
	case e.phase == locked || e.phase == saving || e.awaitsItsHolder():
		return share.StatusRunning
	case e.phase == blocked || e.phase == behindVersion:
		return share.StatusBlocked
	case e.phase == waiting && !e.reserved() && p.dueOf(e) > now, p.waitsForCrashes(e):
		return share.StatusRetrying
	}
	return share.StatusReady
}

func (p *Partition) statusWithoutEntry(t Target) share.Status {
	if p.inBacklog(t) {
		return share.StatusBlocked
	}
	if !t.taken || t.Offset < p.firstUnread {
		return share.StatusFinished
	}
	if _, keyIsBusy := p.lastOfKey[t.key]; keyIsBusy {
		return share.StatusBlocked
	}
	return share.StatusReady
}

// inBacklog reports whether a record without an entry waits in the backlog of its key.
func (p *Partition) inBacklog(t Target) bool {
	b := p.backlogs.byKey[t.key]
	inRange := b != nil && b.from <= t.Offset && t.Offset < b.to
	return inRange && t.taken && !p.backlogs.isDuplicate(t.Offset)
}
