package server

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// connStats are one connection's counters. The reader updates them once per batch of requests. The counters of replies
// are in conn.output, under its lock.
type connStats struct {
	remote                  string
	tls                     bool // at an endpoint that has TLS
	established             time.Time
	received, bytesReceived atomic.Int64
	session                 atomic.Int64 // once it is registered
	lastXid, lastOp         atomic.Int32 // lastOp 0: none
	at                      atomic.Int64 // of the last request, since Server.started
	reads, writes           latencies    // written by the reader, and by the loop
}

// latencies are in microseconds, and have one writer.
type latencies struct{ count, sum, most, least, last atomic.Int64 } // least plus one

func (l *latencies) observe(v, n int64) {
	v = max(v, 0)
	l.count.Add(n)
	l.sum.Add(v * n)
	l.last.Store(v)
	if v > l.most.Load() {
		l.most.Store(v)
	}
	if least := l.least.Load(); least == 0 || v+1 < least {
		l.least.Store(v + 1)
	}
}

func (l *latencies) reset() {
	for _, a := range []*atomic.Int64{&l.count, &l.sum, &l.most, &l.least, &l.last} {
		a.Store(0)
	}
}

// answered records the latency of a queued operation. The loop calls it.
func (c *conn) answered(op *operation, now time.Duration) {
	took := (now - op.at).Microseconds()
	c.stats.writes.observe(took, 1)
	c.s.stats.writes.observe(took)
}

// sentLocked counts a reply or an event of n bytes at the end of the output.
func (c *conn) sentLocked(n int, event bool) {
	o := &c.output
	o.sent++
	o.bytes += int64(n)
	if event {
		return
	}
	o.last, o.most = int32(n), max(o.most, int32(n))
	if o.least == 0 || int32(n) < o.least {
		o.least = int32(n)
	}
}

func (c *conn) resetStats() {
	c.stats.received.Store(0)
	c.stats.bytesReceived.Store(0)
	c.stats.reads.reset()
	c.stats.writes.reset()
	c.output.Lock()
	defer c.output.Unlock()
	c.output.sent, c.output.bytes = 0, 0
}

// connInfo is a connection as monitoring shows it. Times in milliseconds.
type connInfo struct {
	remote                          string
	session                         int64 // 0: none yet
	queued, received, sent          int64
	lastOp                          string
	established                     time.Time
	timeout                         time.Duration
	lastXid                         int32
	lastZxid                        int64
	lastResponse                    int64
	lastLat, minLat, avgLat, maxLat int64
	heard                           time.Duration // since Server.started
}

func (c *conn) info() connInfo {
	i := connInfo{
		remote: c.stats.remote, session: c.stats.session.Load(),
		received: c.stats.received.Load(), established: c.stats.established,
		lastXid: c.stats.lastXid.Load(), lastOp: lastOpName(jute.OpCode(c.stats.lastOp.Load())),
		lastZxid: c.s.tree.Load().Published(), heard: time.Duration(c.stats.at.Load()),
	}
	if i.session == 0 {
		i.received = max(i.received, 1)
	} else {
		i.timeout = c.timeout
	}
	c.queue.Lock()
	for op := c.queue.head; op != nil; op = op.next {
		i.queued++
	}
	c.queue.Unlock()
	c.output.Lock()
	i.sent = c.output.sent
	c.output.Unlock()
	i.lastResponse = c.s.started.Add(i.heard).UnixMilli()
	r, w := &c.stats.reads, &c.stats.writes
	n := r.count.Load() + w.count.Load()
	if n > 0 {
		i.avgLat = (r.sum.Load() + w.sum.Load()) / n / 1000
	}
	i.maxLat = max(r.most.Load(), w.most.Load()) / 1000
	least := r.least.Load()
	if l := w.least.Load(); least == 0 || l != 0 && l < least {
		least = l
	}
	i.minLat = max(least-1, 0) / 1000
	i.lastLat = max(r.last.Load(), w.last.Load()) / 1000
	return i
}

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

// connections returns all connections in order of arrival.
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

func sortConns(all []*conn) {
	slices.SortFunc(all, func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
}

// lastOpNames are ZooKeeper's words for a connection's last operation.
var lastOpNames = map[jute.OpCode]string{
	jute.OpPing: "PING", jute.OpMulti: "MULT", jute.OpMultiRead: "MLTR", jute.OpCreate: "CREA", jute.OpCreate2: "CREA", jute.OpCreateContainer: "CREA",
	jute.OpCreateTTL: "CREA", jute.OpDelete: "DELE", jute.OpSetData: "SETD", jute.OpReconfig: "RECO", jute.OpSetACL: "SETA", jute.OpCloseSession: "CLOS",
	jute.OpSync: "SYNC", jute.OpCheck: "CHEC", jute.OpExists: "EXIS", jute.OpGetData: "GETD", jute.OpSetWatches: "SETW", jute.OpSetWatches2: "STW2",
	jute.OpAddWatch: "ADDW", jute.OpGetACL: "GETA", jute.OpGetChildren: "GETC", jute.OpGetChildren2: "GETC", jute.OpGetAllChildrenNumber: "GETACN",
	jute.OpCheckWatches: "CHKW", jute.OpRemoveWatches: "REMW", jute.OpGetEphemerals: "GETE", jute.OpWhoAmI: "HOMI", jute.OpAuth: "AUTH",
}

func lastOpName(op jute.OpCode) string {
	if op == 0 {
		return "SESS"
	}
	if name := lastOpNames[op]; name != "" {
		return name
	}
	return "NA"
}
