package server

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

const readShards = 8 // of the readers' summaries, so that they do not meet

// serverStats are the counters behind Stats. Each is written by who the comment
// names, so that no two processors want one cache line all the time.
type serverStats struct {
	reads  [readShards]readStats
	writes summary // the loop's: writes, and reads behind them

	created, deleted, changed, children summary // the loop's
	eventBytes                          atomic.Int64
	proposals, commits                  atomic.Int64
	proposalLast                        atomic.Int64 // plus one; 0: none
	proposalLeast, proposalMost         atomic.Int64
	lookings                            atomic.Int64
	election, leaderElection, loading   summary
	diffs, snaps, learnerCommits        atomic.Int64
	leadSince                           atomic.Int64 // since Server.started, plus one; 0: does not lead
	expired                             atomic.Int64
	digestMismatches, historiesSetAside atomic.Int64
	pendingSyncs                        atomic.Int64
	progress                            progress

	fsync, batch summary // the disk's

	snapshot                   summary // the saver's
	snapshotErrors, lastSnap   atomic.Int64
	lastSnapAt                 atomic.Int64 // Unix seconds
	rejected, dropped, hellos  atomic.Int64 // the acceptors' and readers', once a connection
	revalidated, auth, tooLong atomic.Int64
	handshakes                 atomic.Int64                   // of TLS that failed
	learners                   atomic.Pointer[[]zab.ServerID] // synchronized ones; the loop's

	overQuota quotaRefusals // the loop's

	mu   sync.Mutex
	open map[*conn]struct{} // every connection of a client, with a session or not
	gone connTotals         // of those that have ended
}

type readStats struct {
	summary
	_ [64]byte
}

// connTotals are sums over connections.
type connTotals struct{ received, bytesReceived, sent, bytesSent int64 }

func (t *connTotals) add(c *conn) {
	t.received += c.stats.received.Load()
	t.bytesReceived += c.stats.bytesReceived.Load()
	c.output.Lock()
	defer c.output.Unlock()
	t.sent += c.output.sent
	t.bytesSent += c.output.bytes
}

// enter notes a new connection.
func (st *serverStats) enter(c *conn) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.open == nil {
		st.open = make(map[*conn]struct{})
	}
	st.open[c] = struct{}{}
}

func (st *serverStats) leave(c *conn) {
	st.mu.Lock()
	defer st.mu.Unlock()
	delete(st.open, c)
	st.gone.add(c)
}

// connections returns every connection, in the order in which they came.
func (st *serverStats) connections() []*conn {
	st.mu.Lock()
	defer st.mu.Unlock()
	all := make([]*conn, 0, len(st.open))
	for c := range st.open {
		all = append(all, c)
	}
	sortConns(all)
	return all
}

func (st *serverStats) totals() connTotals {
	st.mu.Lock()
	defer st.mu.Unlock()
	t := st.gone
	for c := range st.open {
		t.add(c)
	}
	return t
}

// proposed notes a proposal of n bytes. The loop calls it.
func (st *serverStats) proposed(n int) {
	size := int64(n) + 1
	st.proposals.Add(1)
	st.proposalLast.Store(size)
	if size > st.proposalMost.Load() {
		st.proposalMost.Store(size)
	}
	if least := st.proposalLeast.Load(); least == 0 || size < least {
		st.proposalLeast.Store(size)
	}
}

// onRole follows elections. The loop calls it.
func (st *serverStats) onRole(was, is *zab.Role, now time.Duration, lookingSince *time.Duration) {
	if is.State == zab.Looking && was.State != zab.Looking {
		st.lookings.Add(1)
	}
	if was.Established && !is.Established {
		*lookingSince = now
	}
	if is.Established && !was.Established {
		took := (now - *lookingSince).Microseconds()
		st.election.observe(took)
		if is.State == zab.Leading {
			st.leaderElection.observe(took)
		}
	}
	if is.Established && is.State == zab.Leading {
		if st.leadSince.Load() == 0 {
			st.leadSince.Store(int64(now) + 1)
		}
	} else {
		st.leadSince.Store(0)
		st.learners.Store(nil)
		st.pendingSyncs.Store(0)
	}
}

// leads notes whom the leader p has synchronized, and how many syncs wait for a quorum. The
// loop calls it.
func (st *serverStats) leads(p *zab.Peer, syncs int) {
	st.pendingSyncs.Store(int64(syncs))
	var buf [16]zab.ServerID
	now := p.AppendSynced(buf[:0])
	if was := st.learners.Load(); was == nil || !slices.Equal(*was, now) {
		st.learners.Store(new(slices.Clone(now)))
	}
}

// eventBytes is an event's length on the wire without its path.
const eventBytes = 32

// triggered counts the watches that an event goes to. The loop calls it.
func (st *serverStats) triggered(typ jute.EventType, path string, watchers int) {
	if watchers == 0 {
		return
	}
	st.eventBytes.Add(int64(watchers) * int64(eventBytes+len(path)))
	switch typ {
	case jute.EventCreated:
		st.created.observe(int64(watchers))
	case jute.EventDeleted:
		st.deleted.observe(int64(watchers))
	case jute.EventDataChanged:
		st.changed.observe(int64(watchers))
	case jute.EventChildrenChanged:
		st.children.observe(int64(watchers))
	}
}

// synced counts a durable write. The disk's goroutine calls it.
func (st *serverStats) synced(w *zab.Write, took time.Duration) {
	st.fsync.observe(took.Microseconds())
	if w.Kind == zab.WriteEntries {
		st.batch.observe(int64(len(w.Entries)))
	}
}

// saved counts a snapshot at z. The saver's goroutine calls it.
func (st *serverStats) saved(z zab.Zxid, took time.Duration, err error) {
	if err != nil {
		st.snapshotErrors.Add(1)
		return
	}
	st.snapshot.observe(took.Microseconds())
	st.lastSnap.Store(int64(z))
	st.lastSnapAt.Store(time.Now().Unix())
}

// progress is how old entries are when they have come some way. Each bears the time at
// which its leader proposed it, in ms, so that on other servers their clocks count too. The
// loop writes it.
type progress struct {
	proposed  summary // has reached a learner
	synced    summary // is durable on this server, whose ack may leave
	acked     summary // is durable on a quorum, as the leader finds out
	committed summary // a learner knows that
	applied   summary // can be read here
}

// entryTime returns when an entry was proposed, in ms since 1970.
func entryTime(e *zab.Entry) (ms int64, ok bool) {
	if len(e.Data) < envelopeBytes {
		return 0, false
	}
	return tree.TxnTime(e.Data[envelopeBytes:])
}

// observe notes the age of entries that have got as far as to says. What a server catches
// up with, or reads from its log, was not under way all that time: it counts only what was
// proposed in this epoch, and once it serves. As in Apache ZooKeeper, an entry from the
// future, of a leader whose clock is ahead, does not count.
func (s *loop) observe(to *summary, entries []zab.Entry) {
	if len(entries) == 0 || !s.role.Established {
		return
	}
	now := time.Now().UnixMilli()
	for i := 0; i < len(entries); {
		first := &entries[i]
		at, ok := entryTime(first)
		n := 1 // of those that were proposed at the same time: one sum for all of them
		for ; i+n < len(entries); n++ {
			if next, _ := entryTime(&entries[i+n]); next != at {
				break
			}
		}
		if ok && at <= now && first.Zxid.Epoch() == s.role.Epoch {
			to.observeN((now-at)*1000, int64(n))
		}
		i += n
	}
}

// observeCommitted notes that entries are committed, and will be applied now.
func (s *loop) observeCommitted(entries []zab.Entry) {
	if s.lead != nil {
		s.observe(&s.stats.progress.acked, entries)
	} else {
		s.observe(&s.stats.progress.committed, entries)
	}
}
