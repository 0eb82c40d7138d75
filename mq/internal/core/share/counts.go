package share

// This file counts a group's unfinished records in one partition: Tally for the management of queues, and Counts for
// the description of a share group. A Partition has entries only for the unfinished records that it has read. The
// caller counts the rest from the log, with Settings.Takes.

// Tally counts the unfinished records that a group has read in a partition.
type Tally struct {
	// Ready records could be delivered now, Retrying ones wait for their next delivery, and Blocked ones wait behind a
	// record of the same key, or an older version. Dying ones are given up, but their dead letter is not written yet.
	Ready, Locked, Retrying, Blocked, Dying int64
	// Repeated counts the Ready and Locked records that a handler has had before, except the Unwanted ones.
	Repeated int64
	// Unwanted counts the Ready jobs that no filter matches, and that wait for a worker to start.
	Unwanted int64
	// RetryMillis is the time until the first Retrying record is due.
	RetryMillis int64
	// First is the offset of the first record that is not given up, or -1. The group has not read from Next on.
	First, Next int64
	// LockMillis is the age of the oldest lock.
	LockMillis int64
	// Handled and Failed count the deliveries since NewPartition. Dropped counts the records that were given up without
	// a dead letter, or left the log unfinished.
	Handled, Failed, Dropped int64
	// AtLimit says that the group tracks as many unfinished records as it can, and reads no new ones.
	AtLimit bool
}

// Tally counts the records. It leaves out those below the start of the log that no member holds. A record whose
// verdict is not saved yet, or which the leader reserves for its former holder, counts as locked.
func (p *Partition) Tally(now, logStart int64) Tally {
	// The backlogs hold further records that wait behind a busy key, and have no entries.
	t := Tally{Blocked: p.backlogs.records, First: -1, Next: max(p.firstUnread, logStart), AtLimit: p.AtLimit()}
	t.Handled = p.stats.handled
	t.Failed = p.stats.failed
	t.Dropped = p.stats.dropped
	exclusionsHold := p.selection.settingsHash == p.settings.configsHash
	for i := range p.entries {
		e := &p.entries[i]
		active := t.Ready + t.Locked
		isUnwanted := false
		switch {
		case e.phase == gone, e.cancelled && e.phase != locked: // finished, or not held and never to be delivered again
			continue
		case e.fate == Done && e.name != noName && e.deliveries == 0: // a newer version has taken its place
			continue
		case e.fate.givesUp():
			t.Dying++
			continue
		case e.phase == locked:
			t.Locked++
			t.LockMillis = max(t.LockMillis, now-e.since)
		case e.phase == saving || e.reserved():
			t.Locked++
		case e.offset < logStart:
			continue
		case e.phase == blocked, e.phase == behindVersion, e.phase == queued && blocksKey(p.keyWaitReason(now, e.key)):
			t.Blocked++
		case e.phase == waiting && p.dueOf(e) > now, p.waitsForCrashes(e):
			t.Retrying++
			if left := max(p.waitEnd(e)-now, 0); t.Retrying == 1 || left < t.RetryMillis {
				t.RetryMillis = left
			}
		default:
			t.Ready++
			isUnwanted = e.awaitsWorker && exclusionsHold
		}
		if isUnwanted {
			t.Unwanted++
		} else if t.Ready+t.Locked > active && e.wasTried() {
			t.Repeated++
		}
		if t.First < 0 && e.offset >= logStart {
			t.First = e.offset
		}
	}
	return t
}

// wasTried reports whether a handler has had the record. A postponed delivery is not counted, so it shows only in how
// the record comes back.
func (e *entry) wasTried() bool {
	hasWaited := e.phase == waiting || e.phase == retryable || e.retry || (e.phase == queued && e.due != noDue && !e.suspect())
	return e.deliveries > 0 || hasWaited || e.requeued
}

// AtLockLimit reports whether the group's members hold as many locks as they may.
func (p *Partition) AtLockLimit() bool { return p.lockCount >= p.settings.LocksMax }

// Counts tallies the unfinished records that a group has read in a partition.
type Counts struct {
	Locked   int `json:"locked"`
	Retrying int `json:"retrying"` // wait for their next delivery
	Blocked  int `json:"blocked"`  // wait behind a record of the same key
	Dying    int `json:"dying"`    // their dead letter is not written yet
	// RetryMillis is the time until the first retrying record is due.
	RetryMillis int64 `json:"retryMillis"`
	// The oldest lock, if there is any: its record, its age and its member.
	LockOffset int64  `json:"lockOffset,string"`
	LockMillis int64  `json:"lockMillis"`
	LockMember string `json:"lockMember"`
}

// Counts tallies the records, and returns the holder of the oldest lock, from which the caller sets LockMember.
func (p *Partition) Counts(now int64) (c Counts, oldest Holder) {
	c.Blocked = int(p.backlogs.records)
	for i := range p.entries {
		switch e := &p.entries[i]; {
		case e.phase == locked:
			c.Locked++
			if c.Locked == 1 || now-e.since > c.LockMillis {
				c.LockOffset = e.offset
				c.LockMillis = now - e.since
				oldest = e.holder
			}
		case e.phase == waiting || p.waitsForCrashes(e):
			c.Retrying++
			if left := max(p.waitEnd(e)-now, 0); c.Retrying == 1 || left < c.RetryMillis {
				c.RetryMillis = left
			}
		case e.phase == blocked && !e.cancelled, e.phase == behindVersion, e.phase == queued && blocksKey(p.keyWaitReason(now, e.key)):
			c.Blocked++
		case e.phase == dying:
			c.Dying++
		}
	}
	return c, oldest
}
