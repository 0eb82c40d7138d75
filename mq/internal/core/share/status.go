package share

// This file tells an administrator what has become of single records.

// Status is the state of a record, as users see it. The texts are part of the protocol.
type Status string

// See mq.MessageState.
const (
	StatusFinished  Status = "" // or not for this group
	StatusReady     Status = "ready"
	StatusBlocked   Status = "blocked"
	StatusRunning   Status = "running"
	StatusRetrying  Status = "retrying"
	StatusCancelled Status = "cancelled"
	StatusDying     Status = "dying"
)

// Target is what a Partition has to know of a record to find or cancel it. Unlike a Record it keeps no page in memory.
type Target struct {
	Offset int64
	key    uint64
	taken  bool // see Settings.Takes
}

// TargetOf returns the Target of a record of a topic.
func (s *Settings) TargetOf(group, topic string, r *Record) Target {
	return Target{Offset: r.Offset, key: keyOf(r), taken: s.Takes(group, topic, r)}
}

// HasID reports whether the record's last HeaderID has this value.
func (r *Record) HasID(id string) (has bool) {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == HeaderID {
			has = string(v) == id
		}
	}
	return has
}

// Candidates returns the offsets that a search has to read, as a state: the records that its NextUnfinished skips are
// certain to be finished.
func (p *Partition) Candidates() State {
	s := State{Next: p.firstUnread}
	if len(p.backlogs.byKey) > 0 {
		s.Next = min(s.Next, p.backlogs.from)
	}
	for i := range p.entries {
		if e := &p.entries[i]; e.phase != gone {
			s.add(Run{First: e.offset, Last: e.offset})
		}
	}
	return s
}

// StatusOf returns a record's status and its deliveries. Attempt.At is 0 unless the record is locked or retrying.
func (p *Partition) StatusOf(now int64, t Target) (Status, Attempt) {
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
		a.Deliveries++
	} else if status == StatusRetrying {
		a.At = p.dueOf(e)
	}
	return status, a
}

func (p *Partition) statusOfEntry(now int64, e *entry) Status {
	awaitsItsHolder := e.reserved() && e.claimant != anyClaimant
	switch {
	case e.phase == gone:
		return StatusFinished
	case e.cancelled:
		return StatusCancelled
	case e.fate > Done:
		return StatusDying
	case e.phase == locked || e.phase == saving || awaitsItsHolder:
		return StatusRunning
	case e.phase == blocked:
		return StatusBlocked
	case e.phase == waiting && !e.reserved() && p.dueOf(e) > now:
		return StatusRetrying
	}
	return StatusReady
}

func (p *Partition) statusWithoutEntry(t Target) Status {
	if p.inBacklog(t) {
		return StatusBlocked
	}
	if !t.taken || t.Offset < p.firstUnread {
		return StatusFinished
	}
	if _, keyIsBusy := p.lastOfKey[t.key]; keyIsBusy {
		return StatusBlocked
	}
	return StatusReady
}

// inBacklog reports whether a record without an entry waits in the backlog of its key.
func (p *Partition) inBacklog(t Target) bool {
	b := p.backlogs.byKey[t.key]
	inRange := b != nil && b.from <= t.Offset && t.Offset < b.to
	return inRange && t.taken && !p.backlogs.isDuplicate(t.Offset)
}
