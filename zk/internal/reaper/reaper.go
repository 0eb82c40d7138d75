package reaper

import (
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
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

// reapGrace bounds the time from an election to the first scan. A leader may not last a whole ContainerCheckInterval,
// but clients that refresh their TTL znodes need a moment to reconnect.
const reapGrace = 10 * time.Second

// Host is what a Reaper needs from its server. The Reaper calls the functions only while the server leads.
type Host struct {
	Config  *servercfg.Config
	Tree    func() *tree.Tree
	Date    func() int64 // the time against which TTLs are measured, in ms since 1970
	Propose func(*tree.Txn)
}

// Reaper scans the leader's tree, and proposes the deletions at a limited rate. It is not safe for concurrent use.
type Reaper struct {
	host Host

	scanAt  time.Duration           // the uptime of the next scan; 0 before the first Tick
	due     []string                // found by the last scan, and not proposed yet
	overdue []tree.ExpiringNode     // likewise
	seen    map[int64]time.Duration // by mzxid: the uptime at which a scan first found the znode
	tokens  float64                 // how many deletions may be proposed now

	misdated    misdated // the misdated writes; nil until a scan needs them, and again after a jump of the wall clock
	checkedZxid int64    // the last zxid that misdated covers
	clockOffset int64    // wall clock minus uptime, in ms; a change reveals a jump
}

// New returns a Reaper, whose Tick the server must call once in each Config.TimerTick.
func New(host Host) *Reaper { return &Reaper{host: host} }

// IdleFor returns for how long from now a leader's Reaper has nothing to do.
func (r *Reaper) IdleFor(now time.Duration) time.Duration {
	switch {
	case r.host.Config.ContainerCheckInterval < 0:
		return math.MaxInt64
	case r.busy():
		return 0
	}
	return r.scanAt - now
}

// Tick scans the tree once in each ContainerCheckInterval, and proposes at most ContainersPerMinute deletions. now is
// the server's uptime. A server that does not lead only forgets its last scan.
func (r *Reaper) Tick(now time.Duration, leads bool) {
	cfg := r.host.Config
	if !leads || r.scanAt == 0 {
		*r = Reaper{host: r.host, scanAt: now + min(cfg.ContainerCheckInterval, reapGrace), tokens: 1}
		return
	}
	neverUsed := cfg.ContainerNeverUsedMax.Milliseconds()
	if cfg.ContainerCheckInterval < 0 { // reaping is off
		return
	}
	if !r.busy() && now >= r.scanAt {
		r.scanAt = now + min(cfg.ContainerCheckInterval, math.MaxInt64-now) // min prevents an overflow
		r.scan(now, neverUsed)
	}
	r.proposeDeletions(neverUsed)
}

// scan fills due and overdue. neverUsed is the age in ms at which a container that never had a child expires.
func (r *Reaper) scan(now time.Duration, neverUsed int64) {
	date := r.host.Date()
	offset := date - now.Milliseconds()
	clockJumped := max(offset-r.clockOffset, r.clockOffset-offset) > disorderMax // by more than sound clocks differ
	if clockJumped {
		r.clockOffset = offset
		r.misdated = nil
	}

	// ExpiringNodes lists the znodes that go by age. n.Due judges by the mtime alone, so check for misdated ones.
	t := r.host.Tree()
	var notDue []tree.ExpiringNode
	spared := map[string]bool{}
	for _, n := range t.ExpiringNodes(date, neverUsed) {
		if !n.Due {
			notDue = append(notDue, n)
			continue
		}
		r.updateMisdated(t, n.Mzxid, date)
		if r.misdated.spares(n, date) {
			notDue = append(notDue, n)
			spared[n.Path] = true
		}
	}

	// Reapable lists those with n.Due again, and also the containers that have lost their last child.
	r.due = slices.DeleteFunc(t.Reapable(nil, date, neverUsed), func(path string) bool { return spared[path] })
	r.findOverdue(notDue, now)
}

// updateMisdated makes r.misdated valid for the write mzxid. It searches the tree if there is no result yet, or if
// neither the last search nor the last scan has met that write: the clock may have jumped back and forth between two
// scans, which clockOffset does not show.
func (r *Reaper) updateMisdated(t *tree.Tree, mzxid, date int64) {
	_, seenBefore := r.seen[mzxid]
	isNew := !seenBefore && mzxid > r.checkedZxid
	if r.misdated == nil || isNew {
		r.misdated = findMisdated(t.DatedWrites(sampleMax), date)
		r.checkedZxid = t.Published()
	}
}

// busy reports whether the last scan has left something to propose.
func (r *Reaper) busy() bool { return len(r.due)+len(r.overdue) > 0 }

// findOverdue adds to r.overdue the znodes that this leader has seen unchanged for their whole time to live. A change
// gives a znode a new mzxid, and so restarts its time in r.seen.
func (r *Reaper) findOverdue(notDue []tree.ExpiringNode, now time.Duration) {
	seen := make(map[int64]time.Duration, len(notDue))
	for _, m := range notDue {
		since, ok := r.seen[m.Mzxid]
		if !ok {
			since = now
		}
		seen[m.Mzxid] = since
		if (now - since).Milliseconds() > m.Span { // its time to live
			r.overdue = append(r.overdue, m)
		}
	}
	r.seen = seen
}

// proposeDeletions adds one tick's tokens to the bucket, and spends a token on each deletion.
func (r *Reaper) proposeDeletions(neverUsed int64) {
	cfg := r.host.Config
	// At most one unused token carries over, so an idle time allows no burst.
	r.tokens = min(r.tokens, 1) + float64(cfg.ContainersPerMinute)*float64(cfg.TimerTick())/float64(time.Minute)
	for ; r.tokens >= 1 && len(r.due) > 0; r.tokens-- {
		// deleteContainer serves TTL znodes too. Its field TTL is the lifetime of a container that never had a child.
		op := jute.Op{Type: jute.OpDeleteContainer, Path: r.due[0], TTL: neverUsed}
		r.due = r.due[1:]
		r.host.Propose(&tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal, Op: op})
	}
	for ; r.tokens >= 1 && len(r.overdue) > 0; r.tokens-- {
		m := r.overdue[0]
		r.overdue = r.overdue[1:]
		r.reapOverdue(m)
	}
}

// reapOverdue proposes to delete an overdue znode. A deleteContainer would go by the mtime, so this is a plain delete,
// of the version that was seen.
func (r *Reaper) reapOverdue(m tree.ExpiringNode) {
	if n, _ := r.host.Tree().Lookup(m.Path); n.Exists() && n.Mzxid() == m.Mzxid {
		op := jute.Op{Type: jute.OpDelete, Path: m.Path, Version: m.Version}
		r.host.Propose(&tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal, Op: op})
	}
}
