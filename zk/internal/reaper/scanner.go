package reaper

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// The leader deletes expired TTL znodes and empty containers. A znode's age follows from its mtime, but the wall clock
// can jump. So a scan makes two lists. Take a znode with a TTL of one minute:
//
//   - It is "due" if its mtime is more than a minute ago. The exception is a "misdated" znode, to which a slow clock
//     gave too early an mtime (misdated.go). That one is spared while its minute may not be over.
//   - It is "overdue" if it is not due, although this leader has seen it unchanged for over a minute of uptime. That
//     happens if the clock was set back, say by a day, after the write.
//
// A container that never had a child expires likewise, with ContainerNeverUsedMax as its TTL. A container that has lost
// its last child is due at any age.

// findings are the znodes that a scan has found to delete.
type findings struct {
	due     []string
	overdue []tree.ExpiringNode
}

func (f findings) len() int { return len(f.due) + len(f.overdue) }

// scanner is what one leader's scans remember. One scan at a time may use it, on any goroutine.
type scanner struct {
	seen map[int64]time.Duration // by mzxid: the uptime at which a scan first found the znode

	misdated    misdated // the misdated writes; nil until a scan needs them, and again after a jump of the wall clock
	checkedZxid int64    // the last zxid that misdated covers
	clockOffset int64    // wall clock minus uptime, in ms; a change reveals a jump
}

// scan searches the tree. It was started at the uptime now and the given date, when the tree had reached zxid.
// neverUsed is the age in ms at which a container that never had a child expires.
func (s *scanner) scan(t *tree.Tree, zxid int64, now time.Duration, date, neverUsed int64) findings {
	offset := date - now.Milliseconds()
	clockJumped := max(offset-s.clockOffset, s.clockOffset-offset) > disorderMax // by more than sound clocks differ
	if clockJumped {
		s.clockOffset = offset
		s.misdated = nil
	}

	due, expiring := t.Reapable(date, neverUsed)

	// n.Due judges by the mtime alone, so check for misdated ones.
	var notDue []tree.ExpiringNode
	spared := map[string]bool{}
	for _, n := range expiring {
		if !n.Due {
			notDue = append(notDue, n)
			continue
		}
		s.updateMisdated(t, n.Mzxid, date)
		if s.misdated.spares(n, date) {
			notDue = append(notDue, n)
			spared[n.Path] = true
		}
	}

	due = slices.DeleteFunc(due, func(path string) bool { return spared[path] })
	// A later write has not been there since now, and would be overdue too early.
	notDue = slices.DeleteFunc(notDue, func(n tree.ExpiringNode) bool { return n.Mzxid > zxid })
	return findings{due: due, overdue: s.findOverdue(notDue, now)}
}

// updateMisdated makes s.misdated valid for the write mzxid. It searches the tree if there is no result yet, or if
// neither the last search nor the last scan has met that write: the clock may have jumped back and forth between two
// scans, which clockOffset does not show.
func (s *scanner) updateMisdated(t *tree.Tree, mzxid, date int64) {
	_, seenBefore := s.seen[mzxid]
	isNew := !seenBefore && mzxid > s.checkedZxid
	if s.misdated == nil || isNew {
		s.checkedZxid = t.Published()
		s.misdated = findMisdated(t.DatedWrites(sampleMax), date)
	}
}

// findOverdue returns the znodes that this leader has seen unchanged for their whole time to live. A change gives a
// znode a new mzxid, and so restarts its time in s.seen.
func (s *scanner) findOverdue(notDue []tree.ExpiringNode, now time.Duration) (overdue []tree.ExpiringNode) {
	seen := make(map[int64]time.Duration, len(notDue))
	for _, m := range notDue {
		since, ok := s.seen[m.Mzxid]
		if !ok {
			since = now
		}
		seen[m.Mzxid] = since
		if (now - since).Milliseconds() > m.Span { // its time to live
			overdue = append(overdue, m)
		}
	}
	s.seen = seen
	return overdue
}
