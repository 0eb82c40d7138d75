package server

import (
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

const readShards = 8 // of the readers' summaries, to avoid contention

// serverStats are the counters behind Stats. They are grouped by the goroutine that writes them, which the comments
// name, so that processors do not contend for cache lines.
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
	repairs                             atomic.Int64
	pendingSyncs                        atomic.Int64
	progress                            progress

	fsync, batch summary // the disk's

	snapshot                   summary // the saver's
	snapshotErrors, lastSnap   atomic.Int64
	lastSnapAt                 atomic.Int64 // Unix seconds
	rejected, dropped, hellos  atomic.Int64 // the acceptors' and readers', once a connection
	revalidated, auth, tooLong atomic.Int64
	handshakes                 atomic.Int64                   // failed TLS handshakes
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

// onRole updates the election counters. The loop calls it.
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

// leads records the learners that leader p has synchronized, and how many syncs wait for a quorum. The loop calls it.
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

// progress holds the age of entries at each stage of replication. An entry carries the time at which the leader
// proposed it, in ms, so clock skew affects the values on other servers. The loop writes it.
type progress struct {
	proposed  summary // has reached a learner
	synced    summary // is durable on this server, whose ack may leave
	acked     summary // is durable on a quorum, as the leader finds out
	committed summary // a learner knows that it is committed
	applied   summary // can be read here
}

// Distribution summarizes measured values. The zero value means that there were none. The field that holds it gives the
// unit.
type Distribution struct {
	Count, Sum               int64
	Min, Max                 int64
	P50, P90, P95, P99, P999 int64 // to within an eighth
}

// summaryBuckets covers every value: those below 8 exactly, others to within an eighth.
const (
	summarySubBits = 3
	summaryBuckets = (64 - summarySubBits) << summarySubBits
)

// summary counts values. Any goroutine may observe; it is cheap when one does.
type summary struct {
	count, sum, max atomic.Int64
	least           atomic.Int64 // minimum plus one; 0: nothing yet
	buckets         [summaryBuckets]atomic.Uint32
}

func bucketOf(v uint64) int {
	if v < 1<<summarySubBits {
		return int(v)
	}
	exp := bits.Len64(v) - 1 - summarySubBits
	return (exp+1)<<summarySubBits + int(v>>exp)&(1<<summarySubBits-1)
}

// bucketLeast is the smallest value of a bucket.
func bucketLeast(i int) int64 {
	if i < 1<<summarySubBits {
		return int64(i)
	}
	exp := i>>summarySubBits - 1
	return int64(1<<summarySubBits+i&(1<<summarySubBits-1)) << exp
}

func (s *summary) observe(v int64) { s.observeN(v, 1) }

// observeN counts a value n times.
func (s *summary) observeN(v, n int64) {
	v = max(v, 0)
	s.count.Add(n)
	s.sum.Add(v * n)
	s.buckets[bucketOf(uint64(v))].Add(uint32(n))
	for m := s.max.Load(); v > m && !s.max.CompareAndSwap(m, v); m = s.max.Load() {
	}
	for m := s.least.Load(); (m == 0 || v+1 < m) && !s.least.CompareAndSwap(m, v+1); m = s.least.Load() {
	}
}

// reset clears the summary. Concurrent observations may be partly lost.
func (s *summary) reset() {
	s.count.Store(0)
	s.sum.Store(0)
	s.max.Store(0)
	s.least.Store(0)
	for i := range s.buckets {
		s.buckets[i].Store(0)
	}
}

// distribution returns what several summaries counted together.
func distribution(all ...*summary) Distribution {
	var d Distribution
	var counts [summaryBuckets]int64
	var inBuckets, least int64
	for _, s := range all {
		d.Count += s.count.Load()
		d.Sum += s.sum.Load()
		d.Max = max(d.Max, s.max.Load())
		if l := s.least.Load(); l != 0 && (least == 0 || l < least) {
			least = l
		}
		for i := range s.buckets {
			n := int64(s.buckets[i].Load())
			counts[i] += n
			inBuckets += n
		}
	}
	d.Min = max(least-1, 0)
	for _, q := range []struct {
		at       *int64
		perMille int64
	}{{&d.P50, 500}, {&d.P90, 900}, {&d.P95, 950}, {&d.P99, 990}, {&d.P999, 999}} {
		rank, seen := (inBuckets*q.perMille+999)/1000, int64(0)
		for i, n := range counts {
			seen += n
			if n > 0 && seen >= rank {
				*q.at = min(bucketLeast(i), d.Max)
				break
			}
		}
	}
	return d
}

// Avg returns the mean, 0 if there is none.
func (d Distribution) Avg() float64 {
	if d.Count == 0 {
		return 0
	}
	return float64(d.Sum) / float64(d.Count)
}

// javaDouble prints a number as Java does, if it is not very large or small.
func javaDouble(v float64) string {
	s := strconv.FormatFloat(v, 'f', -1, 64)
	if !strings.Contains(s, ".") && !math.IsNaN(v) && !math.IsInf(v, 0) {
		s += ".0"
	}
	return s
}

// quotaRefusals counts writes by namespace.
type quotaRefusals struct {
	sync.Mutex
	by map[string]int64
}
