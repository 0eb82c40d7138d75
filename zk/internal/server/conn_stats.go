package server

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/report"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
)

// This file keeps the per-connection figures that monitoring commands such as cons and stat show. The reader is the
// goroutine that reads a connection's requests, and the loop is the server's event loop.

// connStats are one connection's counters. The reader updates them once per batch of requests. The counters of replies
// are in conn.output, under its lock.
type connStats struct {
	remote                  string
	tls                     bool // at an endpoint that has TLS
	established             time.Time
	received, bytesReceived atomic.Int64
	session                 atomic.Int64 // once it is registered
	lastXid, lastOp         atomic.Int32 // lastOp 0: none
	lastRequestAt           atomic.Int64 // a time.Duration since the server's start
	reads, writes           latencies    // the reader updates reads, and the loop updates writes
}

// latencies sums up latencies in microseconds. Only one goroutine observes them.
type latencies struct{ count, sum, most, least, last atomic.Int64 } // least is the minimum plus one; 0: none

// observe records n requests that took v microseconds each.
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

// observeLatency records the latency of a queued operation. The loop calls it.
func (c *conn) observeLatency(op *operation, now time.Duration) {
	took := (now - op.arrivedAt).Microseconds()
	c.stats.writes.observe(took, 1)
	c.front.stats.Writes.Observe(took)
}

// countFrameLocked counts a queued frame of n bytes.
func (c *conn) countFrameLocked(n int) {
	c.output.framesSent++
	c.output.bytesSent += int64(n)
}

// countReplyLocked is countFrameLocked for a reply. Unlike events, replies also count towards the reported sizes.
func (c *conn) countReplyLocked(n int) {
	c.countFrameLocked(n)
	o := &c.output
	o.lastReplyBytes = int32(n)
	o.maxReplyBytes = max(o.maxReplyBytes, int32(n))
	if o.minReplyBytes == 0 || int32(n) < o.minReplyBytes {
		o.minReplyBytes = int32(n)
	}
}

// resetStats sets the connection's counters to zero, and adds the traffic that they have counted to into.
func (c *conn) resetStats(into *connTotals) {
	into.received += c.stats.received.Swap(0)
	into.bytesReceived += c.stats.bytesReceived.Swap(0)
	c.stats.reads.reset()
	c.stats.writes.reset()
	c.output.Lock()
	defer c.output.Unlock()
	into.sent += c.output.framesSent
	into.bytesSent += c.output.bytesSent
	c.output.framesSent = 0
	c.output.bytesSent = 0
}

// info describes the connection for monitoring commands.
func (c *conn) info() report.ConnInfo {
	i := report.ConnInfo{
		Remote: c.stats.remote, Session: c.stats.session.Load(),
		Received: c.stats.received.Load(), Established: c.stats.established,
		LastXid: c.stats.lastXid.Load(), LastOp: lastOpName(jute.OpCode(c.stats.lastOp.Load())),
		LastZxid: c.front.tree.Load().Published(), TLS: c.stats.tls,
	}
	lastRequest := c.front.started.Add(time.Duration(c.stats.lastRequestAt.Load()))
	if i.Session == 0 { // the handshake is not complete
		i.Deadline = i.Established.Add(helloTimeout)
		i.Received = max(i.Received, 1)
	} else {
		i.Timeout = c.timeout
		i.Deadline = lastRequest.Add(c.timeout)
	}

	c.queue.Lock()
	for op := c.queue.head; op != nil; op = op.next {
		i.Queued++
	}
	c.queue.Unlock()
	c.output.Lock()
	i.Sent = c.output.framesSent
	c.output.Unlock()
	i.LastResponse = lastRequest.UnixMilli()
	c.stats.fillLatencies(&i)
	return i
}

// fillLatencies sets the latencies of reads and writes together, in ms.
func (s *connStats) fillLatencies(i *report.ConnInfo) {
	r, w := &s.reads, &s.writes
	n := r.count.Load() + w.count.Load()
	if n > 0 {
		i.AvgLatency = (r.sum.Load() + w.sum.Load()) / n / 1000
	}
	i.MaxLatency = max(r.most.Load(), w.most.Load()) / 1000
	least := r.least.Load()
	if l := w.least.Load(); least == 0 || (l != 0 && l < least) {
		least = l
	}
	i.MinLatency = max(least-1, 0) / 1000
	i.LastLatency = max(r.last.Load(), w.last.Load()) / 1000
}

// connTotals are sums over connections.
type connTotals struct{ received, bytesReceived, sent, bytesSent int64 }

func (t *connTotals) add(c *conn) {
	t.received += c.stats.received.Load()
	t.bytesReceived += c.stats.bytesReceived.Load()
	c.output.Lock()
	defer c.output.Unlock()
	t.sent += c.output.framesSent
	t.bytesSent += c.output.bytesSent
}

// openConns lists all client connections, with or without a session, and sums up their traffic.
type openConns struct {
	mu   sync.Mutex
	open map[*conn]struct{}
	gone connTotals // the traffic of the connections that have ended, and of the others before resetEach
}

// enter notes a new connection.
func (o *openConns) enter(c *conn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.open == nil {
		o.open = make(map[*conn]struct{})
	}
	o.open[c] = struct{}{}
}

func (o *openConns) leave(c *conn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.open, c)
	o.gone.add(c)
}

// connections returns all connections in order of arrival.
func (o *openConns) connections() []*conn {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.SortedFunc(maps.Keys(o.open), func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
}

func (o *openConns) totals() connTotals {
	o.mu.Lock()
	defer o.mu.Unlock()
	t := o.gone
	for c := range o.open {
		t.add(c)
	}
	return t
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

// fillResponses sets the last, least and greatest size of the replies on the open connections.
func (o *openConns) fillResponses(out *stats.Stats) {
	out.LastResponseBytes = -1
	out.MinResponseBytes = -1
	out.MaxResponseBytes = -1
	var newest time.Duration
	for _, c := range o.connections() {
		c.output.Lock()
		last := c.output.lastReplyBytes
		least := c.output.minReplyBytes
		most := c.output.maxReplyBytes
		c.output.Unlock()
		if last == 0 { // no reply yet
			continue
		}
		if at := time.Duration(c.stats.lastRequestAt.Load()); at >= newest {
			newest = at
			out.LastResponseBytes = int64(last)
		}
		if out.MinResponseBytes < 0 || int64(least) < out.MinResponseBytes {
			out.MinResponseBytes = int64(least)
		}
		out.MaxResponseBytes = max(out.MaxResponseBytes, int64(most))
	}
}

// infos describes all connections in order of arrival.
func (o *openConns) infos() (all []report.ConnInfo) {
	for _, c := range o.connections() {
		all = append(all, c.info())
	}
	return all
}

// resetEach sets the counters of the open connections to zero. The totals stay.
func (o *openConns) resetEach() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for c := range o.open {
		c.resetStats(&o.gone)
	}
}

// resetTotals is resetEach, and also sets the totals to zero.
func (o *openConns) resetTotals() {
	o.resetEach()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.gone = connTotals{}
}

// watching returns who watches what: paths by session, and sessions by path.
func (f *frontend) watching() (bySession map[int64][]string, byPath map[string][]int64) {
	bySession = make(map[int64][]string)
	byPath = make(map[string][]int64)
	f.publishMu.RLock()
	defer f.publishMu.RUnlock()
	f.watchesMu.Lock()
	defer f.watchesMu.Unlock()
	f.watches.ByPath(func(path string, watchers []*watch.Watcher[*conn]) {
		for _, w := range watchers {
			session := w.Value.session
			bySession[session] = append(bySession[session], path)
			byPath[path] = append(byPath[path], session)
		}
	})
	return bySession, byPath
}
