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

// node is a znode that this client created. If its czxid is unknown, it is the znode at the path that our session
// created after a given zxid.
type node struct {
	path  string
	czxid int64 // 0: not known
	after int64
	named bool // other clients create znodes at the same path
}

// is reports whether the znode at the path is n.
func (n node) is(c *zk.Client, stat zk.Stat) bool {
	if n.czxid != 0 {
		return stat.Czxid == n.czxid
	}
	return stat.EphemeralOwner == c.SessionID() && stat.Czxid > n.after
}

// lostResponse reports whether err is an unknown outcome, and ctx still allows a retry.
func lostResponse(ctx context.Context, err error) bool {
	return errors.Is(err, zk.ErrConnectionLoss) && ctx.Err() == nil
}

// remove deletes one of our znodes. It returns errGone if another client has done so. After a failure it keeps trying
// in the background.
func remove(ctx context.Context, c *zk.Client, n node) error {
	if n.named && c.WhileConnected().Err() != nil { // ours may have been replaced unnoticed
		err := removeOurs(ctx, c, n)
		if err != nil && !errors.Is(err, errGone) {
			removeAgain(c, n)
		}
		return err
	}
	err := c.Delete(ctx, n.path, zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) {
		return errGone
	}
	if err != nil && !errors.Is(err, zk.ErrConnectionLoss) {
		removeLater(c, n)
		return err
	}
	for lostResponse(ctx, err) {
		err = removeOurs(ctx, c, n)
	}
	if errors.Is(err, errGone) { // presumably by our lost request
		return nil
	}
	if err != nil {
		removeAgain(c, n)
	}
	return err
}

// removeLater is remove without waiting. The client's next request is ordered after the deletion.
func removeLater(c *zk.Client, n node) {
	c.Go(context.Background(), zk.DeleteOp(n.path, zk.AnyVersion), func(res zk.OpResult) {
		if res.Err != nil && !errors.Is(res.Err, zk.ErrNoNode) {
			removeAgain(c, n)
		}
	})
}

// removeAgain deletes, in the background, a znode that may have been deleted
// before. The channel is closed when it has done what it can.
func removeAgain(c *zk.Client, n node) <-chan struct{} {
	return cleanUp(c, 0, func(ctx context.Context) error {
		if err := removeOurs(ctx, c, n); !errors.Is(err, errGone) {
			return err
		}
		return nil
	})
}

// removeOurs deletes a znode if it is still ours, and otherwise returns errGone. It syncs first, so that the server has
// applied any request whose response was lost.
func removeOurs(ctx context.Context, c *zk.Client, n node) error {
	if err := c.Sync(ctx, n.path); err != nil {
		return err
	}
	stat, err := c.Exists(ctx, n.path)
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return errGone
	case err != nil:
		return err
	case !n.is(c, stat):
		return errGone // somebody else's is there
	}
	return unlink(ctx, c, n.path)
}

// unlink deletes a znode, which may be gone already.
func unlink(ctx context.Context, c *zk.Client, path string) error {
	err := c.Delete(ctx, path, zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return err
}

// persist retries fn until it succeeds, or fails for a reason other than a lost response or a missing quorum.
func persist(ctx context.Context, fn func() error) error {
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

// cleanUp retries fn in the background while the client lives, until a call that began at least late from now succeeds,
// or fn is denied by an ACL. Then it closes the channel.
func cleanUp(c *zk.Client, late time.Duration, fn func(context.Context) error) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for begun := time.Now(); ; {
			tried := time.Since(begun)
			err := fn(context.Background()) // calls end with the client
			if (err == nil && tried >= late) || errors.Is(err, zk.ErrNoAuth) {
				return
			}
			pause := retryPause
			if err == nil {
				pause = late / 2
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
