package replicahost

import (
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// fetcherKey names a fetcher. Each data directory has its own, so that a disk that hangs holds up no other.
type fetcherKey struct {
	leader int32
	dir    *logdir.Dir
}

// fetcher copies partitions from one leader, over one connection, with one request at a time for all of them. This is
// the part that other goroutines share; fetchLoop is the rest.
type fetcher struct {
	fetcherKey
	*fetchConfig
	cancel      context.CancelFunc
	wake        chan struct{}
	inspections atomic.Int64 // calls of fetchLoop.inspect
	// requestedAt and respondedAt are for the watchdog; see health.Fetcher.
	requestedAt, respondedAt atomic.Int64

	mu struct {
		sync.Mutex
		replicas map[*Replica]struct{}
		// dirty are the replicas that fetchLoop.inspect must look at: their fetch positions may have changed, or the
		// fetcher no longer copies them.
		dirty map[*Replica]struct{}
		// listening is the connection on which the fetcher waits for a response to begin. wakeUp ends that wait.
		listening net.Conn
	}
}

// notifyFetcher makes the replica's fetcher, if it has one, inspect it.
func (p *Replica) notifyFetcher() {
	if f := p.fetcher.Load(); f != nil {
		f.markDirty(p)
	}
}

func (f *fetcher) markDirty(p *Replica) {
	f.mu.Lock()
	_, alreadyDirty := f.mu.dirty[p]
	f.mu.dirty[p] = struct{}{}
	f.mu.Unlock()
	if !alreadyDirty {
		f.wakeUp()
	}
}

// dirtyReplica is a replica to inspect, and whether the fetcher still copies it.
type dirtyReplica struct {
	p        *Replica
	assigned bool
}

// takeDirty appends the dirty replicas to out, and clears the set.
func (f *fetcher) takeDirty(out []dirtyReplica) []dirtyReplica {
	f.mu.Lock()
	defer f.mu.Unlock()
	for p := range f.mu.dirty {
		_, assigned := f.mu.replicas[p]
		out = append(out, dirtyReplica{p, assigned})
	}
	clear(f.mu.dirty)
	return out
}

// wakeUp wakes the fetcher, wherever it waits.
func (f *fetcher) wakeUp() {
	f.mu.Lock()
	if f.mu.listening != nil {
		// A deadline in the past ends the wait. It is set under the mutex, or it might interrupt the reading of the
		// response.
		_ = f.mu.listening.SetReadDeadline(time.Unix(1, 0))
		f.mu.listening = nil
	}
	f.mu.Unlock()
	wake.Up(f.wake)
}

// awaitResponse waits until a response begins to arrive. It returns os.ErrDeadlineExceeded at the deadline, or as soon
// as a replica is dirty.
func (f *fetcher) awaitResponse(c *peer.Conn, deadline time.Time) error {
	_ = c.Net.SetReadDeadline(deadline)
	f.mu.Lock()
	if len(f.mu.dirty) > 0 {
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

// changeFetcher is called when a replica has moved to another data directory. It assigns that directory's fetcher.
func (p *Replica) changeFetcher() {
	p.lockLog()
	defer p.unlockLog()
	p.mu.Lock()
	role, closed := p.mu.appliedRole, p.mu.closed
	p.mu.Unlock()
	if !closed {
		p.shared.assignFetcher(p, role)
	}
}
