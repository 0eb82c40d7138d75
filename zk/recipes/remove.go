package recipes

import (
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// What we leave has to go, whatever happens to connections, since others wait for
// its end. A deletion whose answer was lost must not simply be tried again: if it
// was executed, the name may be somebody else's by now.

// node is a znode of ours. If its czxid is not known it is what our session has at
// the path, made after a zxid.
type node struct {
	path  string
	czxid int64 // 0: not known
	after int64
	named bool // others make theirs at the same path
}

// is says whether what is at the path is the node.
func (n node) is(c *zk.Client, stat zk.Stat) bool {
	if n.czxid != 0 {
		return stat.Czxid == n.czxid
	}
	return stat.EphemeralOwner == c.SessionID() && stat.Czxid > n.after
}

// lostAnswer says that err is an unknown outcome and ctx lets us try again.
func lostAnswer(ctx context.Context, err error) bool {
	return errors.Is(err, zk.ErrConnectionLoss) && ctx.Err() == nil
}

// remove deletes a znode of ours. It is errGone if somebody else has. If it fails it
// goes on in the background.
func remove(ctx context.Context, c *zk.Client, n node) error {
	if n.named && c.WhileConnected().Err() != nil { // it may be gone unnoticed, and another there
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
	for lostAnswer(ctx, err) {
		err = removeOurs(ctx, c, n)
	}
	if errors.Is(err, errGone) { // by us, as far as anybody knows
		return nil
	}
	if err != nil {
		removeAgain(c, n)
	}
	return err
}

// removeLater is remove without waiting. What the client is asked for next comes
// behind it.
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

// removeOurs deletes a znode if it is still ours, else it is errGone. The sync makes sure that the
// server has what a lost answer was about.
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

// persist runs fn until it succeeds or fails for good: not for want of an answer or
// of a quorum.
func persist(ctx context.Context, fn func() error) error {
	for {
		err := fn()
		if !errors.Is(err, zk.ErrNotReadOnly) && !lostAnswer(ctx, err) {
			return err
		}
		if err := retry.Sleep(ctx, retryPause); err != nil {
			return err
		}
	}
}

// retryPause is how long to wait for a server to have a quorum again, and the like.
const retryPause = 100 * time.Millisecond

// cleanUp runs fn in the background, as long as the client lives, until it has
// succeeded, once begun late from now, or is not allowed. The channel is closed
// then.
func cleanUp(c *zk.Client, late time.Duration, fn func(context.Context) error) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for begun := time.Now(); ; {
			tried := time.Since(begun)
			err := fn(context.Background()) // calls end with the client
			if err == nil && tried >= late || errors.Is(err, zk.ErrNoAuth) {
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
