package server

import (
	"math"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// reapGrace bounds the time from an election to the first scan. A leader may not last a whole ContainerCheckInterval,
// but clients that refresh their TTL znodes need a moment to reconnect.
const reapGrace = 10 * time.Second

// reaper is the leader's state for deleting expired containers and TTL znodes (ZooKeeper's ContainerManager).
type reaper struct {
	scanAt time.Duration // since started
	due    []string      // found by the last scan, and not proposed yet
	// overdue is like due, see findOverdue. seen says since when the scans have found each mzxid.
	overdue []tree.ExpiringNode
	seen    map[int64]time.Duration
	share   float64 // how many may be proposed now
}

// reap proposes to delete containers that have lost their last child, and TTL znodes that were not modified within
// their TTL. It scans once per ContainerCheckInterval, and proposes at most ContainersPerMinute. Applying the entry
// checks the znode again, since it may have been used meanwhile.
func (s *loop) reap(now time.Duration) {
	if s.lead == nil || s.reaper.scanAt == 0 {
		s.reaper = reaper{scanAt: now + min(s.cfg.ContainerCheckInterval, reapGrace), share: 1}
		return
	}
	r := &s.reaper
	neverUsed := s.cfg.ContainerNeverUsedMax.Milliseconds()
	if s.cfg.ContainerCheckInterval < 0 {
		return
	}
	if !r.busy() && now >= r.scanAt {
		r.scanAt = now + min(s.cfg.ContainerCheckInterval, math.MaxInt64-now)
		date := min(s.leaderTime(), s.dates.Earliest())
		r.due = s.tree.Load().Reapable(nil, date, neverUsed)
		r.findOverdue(s.tree.Load().ExpiringNodes(date, neverUsed), now)
	}
	r.share = min(r.share, 1) + float64(s.cfg.ContainersPerMinute)*float64(s.tick)/float64(time.Minute)
	for ; r.share >= 1 && len(r.due) > 0; r.share-- {
		op := jute.Op{Type: jute.OpDeleteContainer, Path: r.due[0], TTL: neverUsed}
		r.due = r.due[1:]
		s.proposeInternal(&tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal, Op: op})
	}
	for ; r.share >= 1 && len(r.overdue) > 0; r.share-- {
		m := r.overdue[0]
		r.overdue = r.overdue[1:]
		s.reapOverdue(m)
	}
}

// busy reports whether the last scan has left something to propose.
func (r *reaper) busy() bool { return len(r.due)+len(r.overdue) > 0 }

// findOverdue lists the znodes that this leader has seen unchanged for their whole span, although their mtime looks
// recent. That happens if the clock was set back after their last change.
func (r *reaper) findOverdue(expiring []tree.ExpiringNode, now time.Duration) {
	seen := make(map[int64]time.Duration, len(expiring))
	for _, m := range expiring {
		since, ok := r.seen[m.Mzxid]
		if !ok {
			since = now
		}
		seen[m.Mzxid] = since
		if (now - since).Milliseconds() > m.Span {
			r.overdue = append(r.overdue, m)
		}
	}
	r.seen = seen
}

// reapOverdue proposes to delete an overdue znode. A deleteContainer would go by the mtime, so this is a plain delete,
// of the version that was seen.
func (s *loop) reapOverdue(m tree.ExpiringNode) {
	if n, _ := s.tree.Load().Lookup(m.Path); n.Exists() && n.Mzxid() == m.Mzxid {
		op := jute.Op{Type: jute.OpDelete, Path: m.Path, Version: m.Version}
		s.proposeInternal(&tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal, Op: op})
	}
}
