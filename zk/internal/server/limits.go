package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// limiter is a counting semaphore.
type limiter struct{ places chan struct{} }

func newLimiter(n int) *limiter { return &limiter{places: make(chan struct{}, n)} }

func (l *limiter) tryAcquire() bool {
	select {
	case l.places <- struct{}{}:
		return true
	default:
		return false
	}
}

func (l *limiter) acquire(ctx context.Context) bool {
	select {
	case l.places <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (l *limiter) release() { <-l.places }

// fill acquires every slot as it becomes free, so that no more requests are admitted. It returns early if ctx ends.
// Calls must not overlap.
func (l *limiter) fill(ctx context.Context) {
	for range cap(l.places) {
		if !l.acquire(ctx) {
			return
		}
	}
}

// rate is a token bucket whose burst is one second's tokens.
type rate struct {
	mu    sync.Mutex
	left  float64
	at    time.Duration // the time of the last take
	begun bool          // take has been called
}

func (r *rate) take(perSecond int, now time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.left = min(r.left+float64(perSecond)*(now-r.at).Seconds(), float64(perSecond))
	if !r.begun {
		r.left = float64(perSecond)
	}
	r.at, r.begun = now, true
	if r.left < 1 {
		return false
	}
	r.left--
	return true
}

// writeDeadline moves a connection's write deadline along. Setting one costs as
// much as a small write, so a write may have writeDeadlineSlack less than its time.
type writeDeadline struct{ set time.Time }

const writeDeadlineSlack = time.Second

func (d *writeDeadline) extend(c net.Conn, timeout time.Duration) error {
	now := time.Now()
	if now.Sub(d.set) < writeDeadlineSlack {
		return nil
	}
	d.set = now
	return c.SetWriteDeadline(now.Add(timeout))
}

const (
	slabValuesMax = 32
	slabBytesMax  = 16 << 10
)

// slab allocates values together that are let go at about the same time: the
// garbage collector keeps all of them as long as it keeps one.
type slab[T any] struct{ free []T }

// take returns a zero value. more is how many others will likely be taken soon.
func (s *slab[T]) take(more int) *T {
	if len(s.free) == 0 {
		s.free = make([]T, min(1+more, slabValuesMax))
	}
	v := &s.free[0]
	if s.free = s.free[1:]; len(s.free) == 0 {
		s.free = nil // an empty slice would keep the array alive
	}
	return v
}

// byteSlab is a slab of byte slices.
type byteSlab struct{ free []byte }

// take returns an empty slice with space for n bytes. more is how many others of
// that size will likely be taken soon.
func (s *byteSlab) take(n, more int) []byte {
	if n > len(s.free) {
		if n*(1+more) > slabBytesMax {
			more = slabBytesMax / n
		}
		if more == 0 || n > slabBytesMax/4 {
			return make([]byte, 0, n)
		}
		s.free = make([]byte, n*(1+more))
	}
	b := s.free[:0:n]
	if s.free = s.free[n:]; len(s.free) == 0 {
		s.free = nil
	}
	return b
}

var errNoDescriptors = errors.New("zk: as many connections as the process's limit of descriptors (ulimit -n) allows")

// watchBytesMax returns how much memory one connection's watches may take, while those of all take total. Beyond 16
// times the configured limit, or 1 GiB if that is more, each gets only a little.
func watchBytesMax(configured, total int) int {
	if total/16 >= max(configured, defaultBytesQueuedMax) {
		return min(configured, 64<<10)
	}
	return configured
}

// reservedMax is how many connections and sessions of brokers (jute.ConnectRequest.Reserved) may exceed the limits.
// The server cannot verify that claim, so one address gets only reservedPerHostMax connections beyond its limit.
const reservedMax, reservedPerHostMax = 256, 32

// connectionLimits counts clients' connections, in all and by address.
type connectionLimits struct {
	mu      sync.Mutex
	max     int
	perHost int // negative: no limit
	hosts   map[string]int
	conns   map[net.Conn]string // the host of each connection; "" if perHost does not apply
	sockets int                 // of conns; the others are in memory
	closed  bool
}

func newConnectionLimits(cfg *Config) *connectionLimits {
	return &connectionLimits{max: cfg.ConnectionsMax, perHost: cfg.ClientCnxnsMax, hosts: make(map[string]int), conns: make(map[net.Conn]string)}
}

// enter admits a connection, or returns an error that names the exceeded limit. The limit per host does not apply to
// loopback and in-memory connections. Sockets and in-memory connections are counted separately, so that clients
// cannot lock a node's broker out. A reserved connection may exceed the limits by reservedMax and
// reservedPerHostMax.
func (d *connectionLimits) enter(c net.Conn, reserved bool) error {
	host, extra, extraOfHost := "", 0, 0
	if reserved {
		extra, extraOfHost = reservedMax, reservedPerHostMax
	}
	if ip := remoteIP(c); ip != nil && !loopback.IsHost(ip.String()) {
		host = ip.String()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	alike, socket := len(d.conns)-d.sockets, descriptors.Counts(c)
	if socket {
		alike = d.sockets
	}
	switch {
	case d.closed:
		return net.ErrClosed
	case alike-extra >= d.max:
		return fmt.Errorf("zk: as many connections as ConnectionsMax (maxCnxns) allows: %d", d.max)
	case host != "" && d.perHost >= 0 && d.hosts[host]-extraOfHost >= d.perHost:
		return fmt.Errorf("zk: as many connections from %s as ClientCnxnsMax (maxClientCnxns) allows from one address: %d", host, d.perHost)
	}
	d.conns[c] = host
	if socket {
		d.sockets++
	}
	if host != "" {
		d.hosts[host]++
	}
	return nil
}

func (d *connectionLimits) leave(c net.Conn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	host, entered := d.conns[c]
	if !entered {
		return
	}
	if host != "" {
		d.hosts[host]--
		if d.hosts[host] == 0 {
			delete(d.hosts, host)
		}
	}
	delete(d.conns, c)
	if descriptors.Counts(c) {
		d.sockets--
	}
}

func (d *connectionLimits) count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.conns)
}

// close ends every connection and lets no more in.
func (d *connectionLimits) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	for c := range d.conns {
		_ = c.Close()
	}
}

// remoteIP returns the remote IP address, or nil for an in-memory connection, whose host is a name.
func remoteIP(c net.Conn) net.IP {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		return nil
	}
	host, _, _ = strings.Cut(host, "%") // the zone of an IPv6 address
	return net.ParseIP(host)
}

// spaceState is what the loop knows about the disk's space. Package space has the rules.
type spaceState struct {
	refilling   bool  // a goroutine refills the reserves
	refilledAt  int64 // Ledger.Spent when the last one began
	compactDue  bool  // a snapshot is to replace the log, once compactZxid is applied
	compactZxid zab.Zxid
	// Ledger.Spent and the size of a snapshot at the last compaction; both are 0 before the first.
	compactedAt, compactedBytes int64
	refusedAt                   time.Duration // since started, of the last write that was refused; 0: none lately
	treeFullSayAt               time.Duration // since started: when TreeBytesMax may be logged again
	logRefusalAt                time.Duration // likewise: when a refusal may take an entry again
}
