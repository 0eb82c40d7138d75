package share

import "strconv"

// This file counts and purges a group's records in one partition, for administrators. A Partition has entries only for
// the unfinished records that it has read. The caller counts the rest from the log, with Settings.Takes.

// Tally counts the unfinished records that a group has read in a partition.
type Tally struct {
	Ready, Locked, Retrying, Blocked, Dying int64
	// First is the offset of the first of them that is not given up, or -1. The group has not read from Next on.
	First, Next int64
	// LockMillis is the age of the oldest lock.
	LockMillis int64
	// Handled and Failed count the deliveries since NewPartition. Dropped is State.Dropped.
	Handled, Failed, Dropped int64
	AtLimit                  bool
}

// Tally counts the records. It leaves out those below the start of the log that no member holds. A record whose
// verdict is not saved yet, or which is reserved, counts as locked.
func (p *Partition) Tally(now, logStart int64) Tally {
	t := Tally{Blocked: p.backlogs.records, First: -1, Next: max(p.firstUnread, logStart), AtLimit: p.AtLimit()}
	t.Handled, t.Failed, t.Dropped = p.stats.handled, p.stats.failed, p.stats.dropped
	for i := range p.entries {
		e := &p.entries[i]
		switch {
		case e.phase == gone, e.cancelled && e.phase != locked:
			continue
		case e.fate > Done:
			t.Dying++
			continue
		case e.phase == locked:
			t.Locked++
			t.LockMillis = max(t.LockMillis, now-e.since)
		case e.phase == saving || e.reserved():
			t.Locked++
		case e.offset < logStart:
			continue
		case e.phase == blocked:
			t.Blocked++
		case e.phase == waiting && p.dueOf(e) > now:
			t.Retrying++
		default:
			t.Ready++
		}
		if t.First < 0 && e.offset >= logStart {
			t.First = e.offset
		}
	}
	return t
}

// Purge finishes, without dead letters, every record that the group has read or that lies below end, except those that
// are locked or given up. It returns the number of purged records that the group had read, and the first offset that it
// had not read. To save the purge, the caller calls ForceChange and waits for that change, twice: a record whose
// release is being saved is finished only after that.
func (p *Partition) Purge(end int64) (purged, unread int64) {
	p.stats.dropped = 0
	purged = p.trimBacklogs(p.firstUnread)
	for i := range p.entries {
		e := &p.entries[i]
		if e.phase == gone {
			continue
		}
		e.nextOfKey = 0
		if e.phase == blocked { // finishing it must not free a later record of its key
			e.key = 0
			p.setFate(e, Done, 0)
			if !e.cancelled {
				purged++
			}
			continue
		}
		if e.key != 0 {
			p.lastOfKey[e.key] = e.offset
		}
		if e.awaitsDelivery() {
			p.setFateWhenFree(e, Done)
			purged++
		}
	}

	p.pruneFree()
	unread, p.firstUnread, p.needsSave = p.firstUnread, max(p.firstUnread, end), true
	if p.settings.longestWindow() == 0 { // otherwise the ids of the purged records are still to be read
		p.idsReadTo = p.firstUnread
	}
	return purged, unread
}

// Takes reports whether a record of a topic is for the group, unless it is a duplicate.
func (s *Settings) Takes(group, topic string, r *Record) bool {
	headers := queueHeadersOf(r, topic)
	if headers.onlyForGroup != nil {
		return string(headers.onlyForGroup) == group
	}
	if !s.KeyPattern.matches(r) {
		return false
	}
	_, wanted := s.anyReceiverWants(r, headers)
	return wanted && !(headers.hasSkipHeader && Skips(r, group, topic))
}

// Selection returns a text that differs for settings under which Takes may differ.
func (s *Settings) Selection() string {
	filter, _ := s.Filter.Text() // it was checked when it was parsed
	return strconv.FormatUint(s.configsHash, 36) + strconv.FormatBool(s.Committed) + filter + string(s.KeyPattern)
}

// Skips reports whether a record of a topic has a HeaderSkip that counts for the group.
func Skips(r *Record, group, topic string) (skips bool) {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch key := string(k); {
		case key == HeaderSkip && string(v) == group:
			skips = true
		case key == LetterGroup, key == HeaderQueueTopic && string(v) != topic: // the record is a copy
			skips = false
		}
	}
	return skips
}

// ArrivedAt returns when a record was appended, as far as it tells.
func ArrivedAt(r *Record) int64 { return queueHeadersOf(r, "").appendedAt(&r.Record) }

// AtLockLimit reports whether the group's members hold as many locks as they may.
func (p *Partition) AtLockLimit() bool { return p.lockCount >= p.settings.LocksMax }
