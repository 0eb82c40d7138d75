package bench

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// lockFunc takes the lock at path, and releases it.
type lockFunc func(ctx context.Context, path string) error

// locking is a session that has locks. Its lockFunc lasts as long as the session.
type locking interface {
	locker() (lockFunc, error)
}

func (s zkSession) locker() (lockFunc, error) {
	shared := recipes.NewSharedSession(func(context.Context) (*zk.Client, error) { return s.Client, nil })
	return func(ctx context.Context, path string) error {
		return shared.WithLock(ctx, path, func(context.Context, *zk.Client, *recipes.Grant) error { return nil })
	}, nil
}

// locker uses one lease for all locks, as a ZooKeeper client uses one session.
func (s etcdSession) locker() (lockFunc, error) {
	lease, err := concurrency.NewSession(s.Client)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, path string) error {
		m := concurrency.NewMutex(lease, path)
		if err := m.Lock(ctx); err != nil {
			return err
		}
		return m.Unlock(ctx)
	}, nil
}

// locksByKey has n goroutines lock keys that were never locked before, in all sessions by turns.
func locksByKey(n int) coordinatorWork {
	return func(ctx context.Context, env *Env, c coordinator) (*Bench, error) {
		open, _, closeAll, err := sessions(ctx, c, sharedSessions, 0)
		if err != nil {
			return nil, err
		}
		var lockers []lockFunc
		for _, s := range open {
			lock, err := s.(locking).locker()
			if err != nil {
				return nil, errors.Join(err, closeAll())
			}
			lockers = append(lockers, lock)
		}

		var key atomic.Int64
		return &Bench{Close: closeAll, Run: func(ctx context.Context) (float64, error) {
			return together(ctx, env, n, func(ctx context.Context, g, call int) error {
				return lockers[(g+call)%len(lockers)](ctx, fmt.Sprint("/locks/orders/", key.Add(1)))
			})
		}}, nil
	}
}
