package exchange

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// pollBackoff paces the polls for something that is expected within milliseconds, such as a free lock.
var pollBackoff = retry.Backoff{First: time.Millisecond, Max: 20 * time.Millisecond}

// znodeLock excludes all other callers in all gateways. It is an ephemeral znode with a random token.
//
// Every write to ZooKeeper costs a sync. So the first and the last write under a lock can be one transaction with the
// creation or the deletion of the lock. If a response is lost, the token tells whether the transaction took effect.
type znodeLock struct {
	session     *session
	znodes      *gateway.Znodes
	path, token string
	held        bool
}

func (s *znodeStore) newLock(name string) *znodeLock {
	return &znodeLock{session: s.session, znodes: s.Znodes, path: s.Path(topology.LocksDir, name), token: rand.Text()}
}

// lockOf returns the lock of a znode of the catalog.
func (s *znodeStore) lockOf(dir, name string) *znodeLock { return s.newLock(dir + ":" + name) }

// tryAcquire takes the lock and makes some writes, or does neither. It returns zk.ErrNodeExists if the lock is taken.
func (l *znodeLock) tryAcquire(writes ...zk.Op) error {
	return l.setHeld(true, append(writes, zk.CreateOp(l.path, []byte(l.token), zk.Ephemeral, l.znodes.ACL()...)))
}

// release makes some writes and frees the lock, or does neither.
func (l *znodeLock) release(writes ...zk.Op) error {
	return l.setHeld(false, append(writes, zk.DeleteOp(l.path, zk.AnyVersion)))
}

// setHeld repeats the transaction that takes or frees the lock until its outcome is known, or the session ends.
func (l *znodeLock) setHeld(held bool, transaction []zk.Op) error {
	sent := false
	err := gateway.Again(l.session.ctx, func() error {
		if sent { // the last attempt's response was lost, so it may have taken effect
			if hasToken, err := l.hasToken(); err != nil || hasToken == held {
				return err
			}
		}
		sent = true
		_, err := l.znodes.Client.Multi(l.session.ctx, transaction...)
		return err
	})
	if err == nil {
		l.held = held
	}
	return err
}

// hasToken reports whether the lock's znode exists and is ours. It syncs first, to see a write whose response was lost.
func (l *znodeLock) hasToken() (bool, error) {
	if _, err := l.znodes.Do(l.session.ctx, zk.SyncOp(l.path)); err != nil {
		return false, err
	}
	result, err := l.znodes.Do(l.session.ctx, zk.GetOp(l.path))
	return string(result.Data) == l.token, gateway.Ignore(err, zk.ErrNoNode)
}

// unlock frees the lock if it is still held.
func (l *znodeLock) unlock() {
	if !l.held {
		return
	}
	if err := gateway.Ignore(l.release(), zk.ErrNoNode); err != nil {
		l.session.cancel(err) // only the end of the session frees the lock now
	}
}

// run waits for the lock, and calls fn under it. As its last step, fn may release the lock.
func (l *znodeLock) run(ctx context.Context, fn func() error) error {
	var streak retry.Lasting
	for attempts := 1; !l.held; attempts++ {
		err := l.tryAcquire()
		if errors.Is(err, zk.ErrNodeExists) {
			if lasted, report := streak.Failed(time.Now()); report {
				l.session.warn("waits for a lock", err, "for", lasted, "cure", "stop a gateway that hangs; a dead one's locks end with its ZooKeeper session")
			}
			err = retry.Sleep(ctx, pollBackoff.Delay(attempts))
		}
		if err != nil {
			return err
		}
	}
	defer l.unlock()
	return fn()
}
