package recipes

import (
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// A recipe's znode must be deleted whatever happens to the connection, since other clients wait for that. A deletion
// whose response was lost must not simply be retried: if it was executed, another client may own the path by now.

// ownZnode is a znode that this client created. If its czxid is unknown, it is the znode at the path that our session
// created after a given zxid.
type ownZnode struct {
	path         string
	czxid        int64 // 0: not known
	createdAfter int64
	sharedPath   bool // other clients create znodes at the same path
}

// matches reports whether the znode at the path is n.
func (n ownZnode) matches(c *zk.Client, stat zk.Stat) bool {
	if n.czxid != 0 {
		return stat.Czxid == n.czxid
	}
	return stat.EphemeralOwner == c.SessionID() && stat.Czxid > n.createdAfter
}

// lostResponse reports whether err is an unknown outcome, and ctx still allows a retry.
func lostResponse(ctx context.Context, err error) bool {
	return errors.Is(err, zk.ErrConnectionLoss) && ctx.Err() == nil
}

// remove deletes one of our znodes. It returns errZnodeDeleted if another client has done so. After a failure it keeps
// trying in the background.
func remove(ctx context.Context, c *zk.Client, n ownZnode) error {
	mayBeReplaced := n.sharedPath && c.WhileConnected().Err() != nil
	if mayBeReplaced { // without a connection, no event reports that our znode was deleted
		err := removeIfOurs(ctx, c, n)
		if err != nil && !errors.Is(err, errZnodeDeleted) {
			removeIfOursLater(c, n)
		}
		return err
	}

	err := c.Delete(ctx, n.path, zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) {
		return errZnodeDeleted
	}
	if errors.Is(err, zk.ErrConnectionLoss) {
		return resolveLostDelete(ctx, c, n, err)
	}
	if err != nil { // not executed, so it is safe to repeat
		removeLater(c, n)
	}
	return err
}

// resolveLostDelete finishes a deletion that has failed with the connection loss err, and so may have been executed.
func resolveLostDelete(ctx context.Context, c *zk.Client, n ownZnode, err error) error {
	for lostResponse(ctx, err) {
		err = removeIfOurs(ctx, c, n)
	}
	if errors.Is(err, errZnodeDeleted) { // presumably by our lost request
		return nil
	}
	if err != nil {
		removeIfOursLater(c, n)
	}
	return err
}

// removeLater is remove without waiting. The client's next request is ordered after the deletion.
func removeLater(c *zk.Client, n ownZnode) {
	c.Go(context.Background(), zk.DeleteOp(n.path, zk.AnyVersion), func(res zk.OpResult) {
		if res.Err != nil && !errors.Is(res.Err, zk.ErrNoNode) {
			removeIfOursLater(c, n)
		}
	})
}

// removeIfOursLater retries removeIfOurs in the background, for a znode that may already be deleted. The channel is
// closed when the retries have ended.
func removeIfOursLater(c *zk.Client, n ownZnode) <-chan struct{} {
	return retryInBackground(c, untilFirstSuccess, func(ctx context.Context) error {
		if err := removeIfOurs(ctx, c, n); !errors.Is(err, errZnodeDeleted) {
			return err
		}
		return nil
	})
}

// removeIfOurs deletes a znode if it is still ours, and otherwise returns errZnodeDeleted. It syncs first, so that the
// server has applied any request whose response was lost.
func removeIfOurs(ctx context.Context, c *zk.Client, n ownZnode) error {
	if err := c.Sync(ctx, n.path); err != nil {
		return err
	}
	stat, err := c.Exists(ctx, n.path)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return errZnodeDeleted
	case err != nil:
		return err
	case !n.matches(c, stat):
		return errZnodeDeleted // another znode has replaced ours
	}
	return deleteIfExists(ctx, c, n.path)
}

// deleteIfExists deletes a znode, which may be gone already.
func deleteIfExists(ctx context.Context, c *zk.Client, path string) error {
	err := c.Delete(ctx, path, zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return err
}

// retryTransient retries fn until it succeeds, or fails for a reason other than a lost response or a missing quorum.
func retryTransient(ctx context.Context, fn func() error) error {
	for {
		err := fn()
		if !errors.Is(err, zk.ErrNotReadOnly) && !lostResponse(ctx, err) {
			return err
		}
		if err := retry.Sleep(ctx, retryPause); err != nil {
			return err
		}
	}
}

// retryPause is the time between retries, for example while a server has no quorum.
const retryPause = 100 * time.Millisecond

// untilFirstSuccess is the minDuration of a retryInBackground that needs only one success.
const untilFirstSuccess = 0

// retryInBackground calls fn repeatedly on a new goroutine. It stops when the client ends, when an ACL denies fn, or
// when a call succeeds that began after minDuration had passed. Then it closes the channel. A positive minDuration is
// for cleaning up after a lost create, which a server may still execute after fn's first success.
func retryInBackground(c *zk.Client, minDuration time.Duration, fn func(context.Context) error) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for begun := time.Now(); ; {
			elapsed := time.Since(begun)
			err := fn(context.Background()) // calls end with the client
			if (err == nil && elapsed >= minDuration) || errors.Is(err, zk.ErrNoAuth) {
				return
			}
			pause := retryPause
			if err == nil {
				pause = minDuration / 2
			}
			t := time.NewTimer(pause)
			select {
			case <-t.C:
			case <-c.Done():
				t.Stop()
				return
			}
		}
	}()
	return done
}
