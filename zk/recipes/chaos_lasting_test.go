package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// Replicas share a map and a rate under the faults of TestChaos, and sessions are ended on top of them.
//
//   - After Sync, a replica's cache shows its own write.
//   - A cache's events are consistent, never go back in time, and add up to the ensemble's state.
//   - No second has more than its slots, and one call for each replica whose response was delayed.
func TestLastingRecipesUnderChaos(t *testing.T) {
	const replicaCount = 3
	for _, seed := range sim.Seeds(t, "1-2", "1") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newChaos(t, seed)
				c.hosts = replicaCount
				c.e.Put("/map", "")
				var all passes
				var replicas []*replica
				for i := range replicaCount {
					r := c.startReplica(i, &all)
					defer r.session.Close()
					replicas = append(replicas, r)
				}

				for range 4 {
					c.disturb(3 * time.Second)
					c.e.WaitLeader()
					c.expire(replicas[c.rng.IntN(replicaCount)].session)
				}
				time.Sleep(2 * time.Second)
				close(c.stop)
				c.wg.Wait()

				truth := recipes.NewCache(c.e.Connect(), "/map")
				require.NoError(t, truth.Start(c.ctx))
				defer truth.Close()
				require.NoError(t, truth.Sync(c.ctx))
				want := make(map[string]int64)
				for n := range truth.All() {
					want[n.Path] = n.Stat.Mzxid
				}
				for _, r := range replicas {
					require.NoError(t, r.cache.Sync(c.ctx))
					require.Equal(t, want, r.mzxids)
				}
				t.Log(c.tally, len(all.times), "passes, in one second at most", all.mostWithin(time.Second))
				require.NotZero(t, c.tally["own writes read"])
				require.Greater(t, len(all.times), 20)
				require.LessOrEqual(t, all.mostWithin(time.Second), 11+replicaCount)
			})
		})
	}
}

// expire ends a session that is alive, which the current one may not be after a fault.
func (c *chaos) expire(s *recipes.SharedSession) {
	for {
		client, err := s.Client(c.ctx)
		require.NoError(c.t, err)
		if client.Sync(c.ctx, "/") == nil {
			c.e.ExpireSession(client.SessionID())
			return
		}
	}
}

// replica is a process with the lasting recipes.
type replica struct {
	session *recipes.SharedSession
	cache   *recipes.Cache
	mzxids  map[string]int64 // what the cache's events add up to
	newest  map[string]int64 // the greatest mzxid that each path has had
}

func (c *chaos) startReplica(i int, all *passes) *replica {
	r := &replica{mzxids: make(map[string]int64), newest: make(map[string]int64)}
	r.session = recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
		return zk.Connect(ctx, zk.ClientConfig{Servers: c.e.Addrs(), Network: c.e.Memory.Host(chaosHost(i)), SessionTimeout: chaosSession})
	})
	r.cache = recipes.NewLastingCache(r.session, "/map")
	r.cache.OnEvent = func(e recipes.CacheEvent) { r.apply(c.t, e) }
	require.NoError(c.t, r.cache.Start(c.ctx))

	limiter := recipes.NewRateLimiter(r.session, "/limit", time.Second/10)
	c.wg.Go(func() {
		for !c.stopped() {
			if err := all.wait(c.ctx, limiter); err != nil {
				c.t.Error(err)
				return
			}
		}
	})
	c.wg.Go(func() {
		for n := 0; !c.stopped(); n++ {
			err := r.writeAndRead(c.ctx, fmt.Sprintf("/map/%d-%d", i, n%4), n)
			if err == nil {
				c.count("own writes read")
			} else if !errors.Is(err, zk.ErrConnectionLoss) && !errors.Is(err, zk.ErrSessionExpired) {
				c.t.Error(err)
				return
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	return r
}

func (r *replica) apply(t *testing.T, e recipes.CacheEvent) {
	path, mzxid := e.Node.Path, e.Node.Stat.Mzxid
	if e.Type == recipes.CacheInitialized {
		return
	}
	if _, known := r.mzxids[path]; known == (e.Type == recipes.CacheCreated) {
		t.Errorf("%v %s, which was known: %t", e.Type, path, known)
	}
	if e.Type == recipes.CacheDeleted {
		delete(r.mzxids, path)
		return
	}
	if mzxid <= r.newest[path] {
		t.Errorf("%s has gone back from %x to %x", path, r.newest[path], mzxid)
	}
	r.mzxids[path] = mzxid
	r.newest[path] = mzxid
}

// writeAndRead deletes, sets or creates a key that only this replica writes, and looks for the result in its cache.
func (r *replica) writeAndRead(ctx context.Context, path string, n int) error {
	client, err := r.session.Client(ctx)
	if err != nil {
		return err
	}
	value := fmt.Sprint(n)
	op := zk.SetOp(path, []byte(value), zk.AnyVersion)
	if n%3 == 0 {
		op = zk.DeleteOp(path, zk.AnyVersion)
	}
	_, err = client.Do(ctx, op)
	if errors.Is(err, zk.ErrNoNode) {
		_, err = client.Create(ctx, path, []byte(value), zk.Persistent)
	} else if n%3 == 0 {
		value = ""
	}
	if err != nil {
		return err
	}

	if err := r.cache.Sync(ctx); err != nil {
		return fmt.Errorf("the cache has ended: %v", err)
	}
	if got, _ := r.cache.Node(path); string(got.Data) != value {
		return fmt.Errorf("%s is %q after the write of %q", path, got.Data, value)
	}
	return nil
}
