package reaper

import (
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// The leader deletes expired TTL znodes and empty containers. A write is misdated if a slow clock gave it an mtime that
// is too early. Such a znode looks older than it is, so the Reaper spares it while its time to live may not be over.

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
//
// The wall clock can jump, so a znode can expire in two ways:
//   - It is due if it has expired by the wall clock, unless its mtime is known to be too early; see misdated.go. A
//     container that has lost its last child is due as well.
//   - It is overdue if this leader has seen it unchanged for its whole time to live, measured in uptime.
type Reaper struct {
	host Host

	scanAt  time.Duration           // the uptime of the next scan; 0 before the first Tick
	due     []string                // found by the last scan, and not proposed yet
	overdue []tree.ExpiringNode     // likewise
	seen    map[int64]time.Duration // by mzxid: the uptime at which a scan first found the znode
	tokens  float64                 // how many deletions may be proposed now

	misdated    misdated // nil until a scan needs it, and again after a jump of the wall clock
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

// proposeDeletions adds one tick's tokens to the bucket, and spends a token on each deletion.
func (r *Reaper) proposeDeletions(neverUsed int64) {
	cfg := r.host.Config
	r.tokens = min(r.tokens, 1) + float64(cfg.ContainersPerMinute)*float64(cfg.TimerTick())/float64(time.Minute)
	for ; r.tokens >= 1 && len(r.due) > 0; r.tokens-- {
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

// scan fills due and overdue. neverUsed is the age in ms at which a container that never had a child expires.
func (r *Reaper) scan(now time.Duration, neverUsed int64) {
	date := r.host.Date()
	offset := date - now.Milliseconds()
	clockJumped := max(offset-r.clockOffset, r.clockOffset-offset) > disorderMax
	if clockJumped {
		r.clockOffset = offset
		r.misdated = nil
	}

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

	r.due = slices.DeleteFunc(t.Reapable(nil, date, neverUsed), func(path string) bool { return spared[path] })
	r.findOverdue(notDue, now)
}

// updateMisdated searches the tree for misdated writes, unless the last search still holds for the write mzxid. The
// clock may have jumped back and forth between two scans, so a new write needs a new search.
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

// findOverdue lists the znodes that this leader has seen unchanged for their whole time to live, although their mtime
// looks recent or is not trusted. That happens if the clock was set back before or after their last change.
func (r *Reaper) findOverdue(expiring []tree.ExpiringNode, now time.Duration) {
	seen := make(map[int64]time.Duration, len(expiring))
	for _, m := range expiring {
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

// reapOverdue proposes to delete an overdue znode. A deleteContainer would go by the mtime, so this is a plain delete,
// of the version that was seen.
func (r *Reaper) reapOverdue(m tree.ExpiringNode) {
	if n, _ := r.host.Tree().Lookup(m.Path); n.Exists() && n.Mzxid() == m.Mzxid {
		op := jute.Op{Type: jute.OpDelete, Path: m.Path, Version: m.Version}
		r.host.Propose(&tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal, Op: op})
	}
}
