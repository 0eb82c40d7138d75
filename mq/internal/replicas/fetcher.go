package replicas

import (
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

// fetcher copies partitions from one leader: one connection, one request at a time for all partitions (replicate.go).
type fetcher struct {
	host   *Host
	leader int32
	cancel context.CancelFunc
	wake   chan struct{}
	looked atomic.Int64 // how many times a partition was looked at

	mu struct {
		sync.Mutex
		parts map[*Replica]struct{}
		// stirred are those that may have something else to ask than when they were looked at last, and those that have left parts.
		stirred map[*Replica]struct{}
		// listening is the connection on which the fetcher waits for an answer to begin; a nudge ends that wait.
		listening net.Conn
	}
}

// stir has a partition looked at by the fetcher that copies it, if one does.
func (p *Replica) stir() {
	if f := p.fetcher.Load(); f != nil {
		f.stir(p)
	}
}

func (f *fetcher) stir(p *Replica) {
	f.mu.Lock()
	_, again := f.mu.stirred[p]
	f.mu.stirred[p] = struct{}{}
	f.mu.Unlock()
	if !again {
		f.nudge()
	}
}

// stirredReplica is a partition to look at, and whether the fetcher still copies it.
type stirredReplica struct {
	p      *Replica
	copied bool
}

// takeStirred appends what was stirred since the last time.
func (f *fetcher) takeStirred(out []stirredReplica) []stirredReplica {
	f.mu.Lock()
	defer f.mu.Unlock()
	for p := range f.mu.stirred {
		_, copied := f.mu.parts[p]
		out = append(out, stirredReplica{p, copied})
	}
	clear(f.mu.stirred)
	return out
}

// nudge wakes the fetcher, wherever it waits.
func (f *fetcher) nudge() {
	f.mu.Lock()
	if f.mu.listening != nil {
		_ = f.mu.listening.SetReadDeadline(time.Unix(1, 0)) // under the mutex, or it might hit the reading of the answer
		f.mu.listening = nil
	}
	f.mu.Unlock()
	wake.Up(f.wake)
}

// listen waits until an answer begins to arrive. It returns os.ErrDeadlineExceeded at the deadline, and as soon as a partition is stirred.
func (f *fetcher) listen(c *peer.Conn, deadline time.Time) error {
	_ = c.Net.SetReadDeadline(deadline)
	f.mu.Lock()
	if len(f.mu.stirred) > 0 {
		f.mu.Unlock()
		return os.ErrDeadlineExceeded
	}
	f.mu.listening = c.Net
	f.mu.Unlock()
	err := c.AwaitResponse()
	f.mu.Lock()
	f.mu.listening = nil
	f.mu.Unlock()
	return err
}

// assign has the right fetcher, or none, copy a partition. It is told roles in order, while the log's lock is held.
func (h *Host) assign(p *Replica, role replica.Role) {
	h.fetchers.Lock()
	defer h.fetchers.Unlock()
	follows := role.Kind == replica.Follower && role.Leader != layout.NoLeader && !h.fetchers.closed
	if f := p.fetcher.Load(); f != nil && (!follows || f.leader != role.Leader) {
		p.fetcher.Store(nil)
		f.mu.Lock()
		delete(f.mu.parts, p)
		f.mu.stirred[p] = struct{}{}
		f.mu.Unlock()
		f.nudge()
	}
	if !follows {
		return
	}
	f := h.fetchers.m[role.Leader]
	if f == nil {
		ctx, cancel := context.WithCancel(h.ctx)
		f = &fetcher{host: h, leader: role.Leader, cancel: cancel, wake: make(chan struct{}, 1)}
		f.mu.parts, f.mu.stirred = map[*Replica]struct{}{}, map[*Replica]struct{}{}
		h.fetchers.m[role.Leader] = f
		h.wg.Go(func() { newFetchLoop(f).run(ctx) })
	}
	f.mu.Lock()
	f.mu.parts[p] = struct{}{}
	f.mu.Unlock()
	p.fetcher.Store(f)
	f.stir(p)
}

// closeFetchers ends them.
func (h *Host) closeFetchers() {
	h.fetchers.Lock()
	defer h.fetchers.Unlock()
	h.fetchers.closed = true
	for _, f := range h.fetchers.m {
		f.cancel()
	}
}
