package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// This file counts a group's unfinished records in one partition: Tally for the management of queues, and Counts for
// the description of a share group. A Partition has entries only for the unfinished records that it has read. The
// caller counts the rest from the log, with Settings.Takes.

// Tally counts the records. It leaves out those below the start of the log that no member holds. A record whose
// verdict is not saved yet, or which the leader reserves for its former holder, counts as locked.
func (p *Partition) Tally(now, logStart int64) share.Tally {
	// The backlogs hold further records that wait behind a busy key, and have no entries.
	t := share.Tally{Blocked: p.backlogs.records, First: -1, Next: max(p.firstUnread, logStart), AtLimit: p.AtLimit()}
	t.Handled = p.stats.handled
	t.Failed = p.stats.failed
	t.Dropped = p.stats.dropped
	exclusionsHold := p.selection.settingsHash == p.settings.ConfigsHash
	for i := range p.entries {
		e := &p.entries[i]
		active := t.Ready + t.Locked
		isUnwanted := false
		switch {
		case e.phase == gone, e.cancelled && e.phase != locked: // finished, or not held and never to be delivered again
			continue
		case e.fate == share.Done && e.name != noName && e.deliveries == 0: // a newer version has taken its place
			continue
		case e.fate.GivesUp():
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

// Counts tallies the records, and returns the holder of the oldest lock, from which the caller sets LockMember.
func (p *Partition) Counts(now int64) (c share.Counts, oldest Holder) {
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

func oneIf(counts bool) int64 {
	if counts {
		return 1
	}
	return 0
}

// Outcomes returns the counts. Dropped begins at the saved state's, and a purge resets it.
func (p *Partition) Outcomes() share.Outcomes {
	return share.Outcomes{
		Handled: p.stats.handled, Failed: p.stats.failed, Dropped: p.stats.dropped,
		Duplicates: p.stats.duplicates, Coalesced: p.stats.coalesced,
	}
}
