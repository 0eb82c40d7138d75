package recipes

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/zk"
)

// Semaphore is a number of permits that clients of the ensemble share. Waiters are served in the order of arrival; only
// the first in line watches the permits.
//
// Its znode has two children: "locks" is the wait queue, and "leases" has a znode for each permit that is held. The
// first waiter creates its lease and leaves the queue in one transaction. A try creates its lease first, and deletes it
// again if that was one too many.
type Semaphore struct {
	// ACL is for the znodes made. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL
	// Data is kept in the znode of a lease, to show who holds it.
	Data []byte
	// ContainerParents makes the path and the missing znodes above it containers; see Mutex.ContainerParents.
	ContainerParents bool

	path    string
	permits int
	waiters *waitQueue
	leases  *waitQueue
	changed watches     // of the leases
	checked atomic.Bool // permits was found equal to the number in the semaphore's znode
}

const kindLease = "lease-"

// NewSemaphore makes a Semaphore at path with a number of permits, on which all
// its users have to agree: it is kept in the data of path.
func NewSemaphore(c *zk.Client, path string, permits int) *Semaphore {
	s := &Semaphore{
		path: path, permits: permits,
		waiters: newWaitQueue(c, zk.JoinPath(path, "locks")), leases: newWaitQueue(c, zk.JoinPath(path, "leases")),
	}
	s.waiters.ensureParent = s.ensure
	s.leases.ensureParent = s.ensure
	return s
}

// ensure makes the semaphore's own znode, which holds the number of permits. It is an ensureFunc.
func (s *Semaphore) ensure(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error {
	mode := zk.Persistent
	if s.ContainerParents {
		mode = zk.Container
	}
	return ensureNode(ctx, c, path, []byte(strconv.Itoa(s.permits)), mode, acl, parentsBy(&s.ContainerParents))
}

// Acquire waits until it has a permit. If it fails it has none.
func (s *Semaphore) Acquire(ctx context.Context) (*Grant, error) {
	g, err := s.acquire(ctx)
	return g, wrapError("acquire", s.path, err)
}

// TryAcquire is Acquire, but returns ErrTaken unless a permit is left over beside those that are held, and one for each
// caller that waits. Tries do not wait for each other.
func (s *Semaphore) TryAcquire(ctx context.Context) (*Grant, error) {
	g, err := s.tryAcquire(ctx)
	return g, wrapError("acquire", s.path, err)
}

func (s *Semaphore) acquire(ctx context.Context) (*Grant, error) {
	if err := s.checkPermits(ctx); err != nil {
		return nil, err
	}

	defer warnOfHolder(s.waiters.c, s.path)() // logs if the wait lasts a minute
	for {
		g, err := s.acquireOnce(ctx)
		if !errors.Is(err, errZnodeDeleted) {
			return g, err
		}
	}
}

// acquireOnce gets to the head of the wait queue, and then takes a permit. It returns errZnodeDeleted if another client
// has deleted the caller's entry or lease.
func (s *Semaphore) acquireOnce(ctx context.Context) (*Grant, error) {
	turn, err := s.waiters.acquire(ctx, acquireRequest{kind: kindLock, rivalKinds: []string{kindLock}, data: s.Data, acl: s.ACL})
	if err != nil {
		return nil, err
	}
	lease, err := s.take(ctx, turn)
	turn.end(ErrReleased) // ends only the local Grant: take has deleted its znode, or leave does so below
	if err != nil {
		s.waiters.leave(ctx, ownZnode{path: turn.path})
		return nil, err
	}

	g, err := newGrant(ctx, s.leases.c, lease)
	if err != nil {
		s.leases.leave(ctx, lease)
		return nil, err
	}
	return g, nil
}

// checkPermits returns an error unless the number of permits is positive, and equals the number in the semaphore's
// znode.
func (s *Semaphore) checkPermits(ctx context.Context) error {
	if s.permits < 1 {
		return fmt.Errorf("%w: %d permits", zk.ErrBadArguments, s.permits)
	}
	if s.checked.Load() {
		return nil
	}

	c, want := s.waiters.c, strconv.Itoa(s.permits)
	for {
		data, _, err := c.Get(ctx, s.path)
		switch {
		case errors.Is(err, zk.ErrNoNode):
			if err := s.ensure(ctx, c, s.path, s.ACL); err != nil {
				return err
			}
			continue
		case err != nil:
			return err
		case string(data) != want:
			return fmt.Errorf("%w: %d permits, while others have %q", zk.ErrBadArguments, s.permits, data)
		}
		s.checked.Store(true)
		return nil
	}
}

// take waits for a free permit, and returns the new lease. turn is the caller's entry at the head of the wait queue.
// take returns errZnodeDeleted if that entry was lost.
func (s *Semaphore) take(ctx context.Context, turn *Grant) (ownZnode, error) {
	c := s.waiters.c
	for {
		w := s.changed.forPath(s.leases.path)
		names, err := w.children(ctx, c)
		if err != nil {
			return ownZnode{}, err
		}
		if turn.Err() != nil {
			return ownZnode{}, errZnodeDeleted
		}
		if len(sortEntries(names, kindLease)) >= s.permits {
			if err := w.waitOr(ctx, turn.Done()); err != nil {
				return ownZnode{}, err
			}
			continue
		}
		n, err := s.exchange(ctx, turn)
		if !errors.Is(err, zk.ErrNoNode) {
			return n, err
		}
		// The turn is gone, or there is no znode for the leases yet.
		if _, err := c.Exists(ctx, turn.path); errors.Is(err, zk.ErrNoNode) {
			return ownZnode{}, errZnodeDeleted
		}
		if err := s.leases.ensure(ctx, s.ACL); err != nil {
			return ownZnode{}, err
		}
	}
}

// exchange deletes the caller's entry in the wait queue and creates a lease, in one transaction. After a lost response
// it finds the lease by the random tag in its name.
func (s *Semaphore) exchange(ctx context.Context, turn *Grant) (_ ownZnode, err error) {
	c := s.waiters.c
	tag := newTag()
	responseLost := false
	defer func() {
		if err != nil && responseLost {
			s.leases.removeTaggedLater(tag, "") // the lease may exist, and would hold a permit for nobody
		}
	}()
	for {
		res, err := c.Multi(ctx,
			zk.DeleteOp(turn.path, zk.AnyVersion),
			zk.CreateOp(zk.JoinPath(s.leases.path, tag+kindLease), s.Data, zk.EphemeralSequential, s.ACL...))
		if err == nil {
			return ownZnode{path: res[1].Path, czxid: res[1].Stat.Czxid}, nil
		}
		if !errors.Is(err, zk.ErrConnectionLoss) {
			return ownZnode{}, err
		}
		responseLost = true
		if lease, err := s.leases.findByTag(ctx, tag, zk.EphemeralSequential); !errors.Is(err, zk.ErrNoNode) {
			return lease, err
		}
	}
}
