package zkclients

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// Two replicas share a map and a rate on Apache's servers. In a seeded order, servers are killed, sessions end, and a
// replica is cut off until its session has expired.
func TestLastingRecipesOnApache(t *testing.T) {
	const interval = time.Second / 10
	tg := harness.StartApacheZK(t, 3)
	for _, seed := range sim.Seeds(t, "1", "1") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			root := fmt.Sprint("/lasting", seed)
			cutter := tg.Cutter()
			replicas := []*lastingReplica{newLastingReplica(ctx, t, tg, cutter, root), newLastingReplica(ctx, t, tg, nil, root)}

			began := time.Now()
			limited, stop := context.WithCancel(ctx)
			defer stop()
			var passes atomic.Int64
			var callers errgroup.Group
			for _, r := range replicas {
				limiter := recipes.NewRateLimiter(r.session, root+"-limit", interval)
				callers.Go(func() error {
					for {
						if err := limiter.Wait(limited); err != nil {
							return err
						}
						passes.Add(1)
					}
				})
			}

			faults := []func(){
				func() { expire(t, tg, replicas[1].client(ctx, t)) },
				func() {
					old := replicas[0].client(ctx, t)
					cutter.Cut(true)
					expire(t, tg, old)
					replicas[1].put(ctx, t, root+"/meanwhile")
					cutter.Heal()
				},
			}
			for i := range tg.Servers {
				faults = append(faults, func() {
					tg.Kill(i)
					replicas[1].put(ctx, t, fmt.Sprint(root, "/without", i))
					tg.Restart(t, i)
				})
			}
			for step, i := range rand.New(rand.NewPCG(seed, 0)).Perm(len(faults)) {
				faults[i]()
				replicas[step%2].put(ctx, t, fmt.Sprint(root, "/after", step))
				before := passes.Load()
				harness.WaitFor(t, "the limiter goes on", func() bool { return passes.Load() > before+10 })
			}
			stop()
			require.ErrorIs(t, callers.Wait(), context.Canceled)
			require.LessOrEqual(t, passes.Load(), int64(time.Since(began)/interval)+1)

			c := replicas[1].client(ctx, t)
			require.NoError(t, c.Delete(ctx, root+"/meanwhile", zk.AnyVersion))
			want, _, err := c.Children(ctx, root)
			require.NoError(t, err)
			for _, r := range replicas {
				require.NoError(t, r.cache.Sync(ctx))
				require.Equal(t, want, r.cache.Children(root))
				require.Equal(t, want, r.reported(root))
			}
		})
	}
}

// A standalone server is down for longer than the session timeout, and returns first with its data and then without.
func TestLastingRecipesOnEmptiedApache(t *testing.T) {
	// A starting server may accept a connection and never respond. The client gives up on that handshake after 5 s, so
	// it needs its default session timeout of 10 s, and the harness's short tick would allow only 4 s.
	harness.NeedApacheZK(t)
	tg := harness.StartApacheZKOf(t, 1, harness.ZookeeperJar, "maxSessionTimeout=40000\n")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	r := newLastingReplica(ctx, t, tg, nil, "/map")
	limiter := recipes.NewRateLimiter(r.session, "/limit", time.Millisecond)

	tokens := make(chan int64, 100)
	var leader errgroup.Group
	leader.Go(func() error {
		connect := func(ctx context.Context) (*zk.Client, error) {
			return zk.Connect(ctx, zk.ClientConfig{Servers: tg.Servers})
		}
		return recipes.NewLeaderSelector(connect, "/leader").Run(ctx, func(leading context.Context, _ *zk.Client, g *recipes.Grant) error {
			tokens <- g.Token()
			<-leading.Done()
			return nil
		})
	})
	nextToken := func() int64 {
		select {
		case token := <-tokens:
			return token
		case <-ctx.Done():
			require.FailNow(t, "there is no leader")
			return 0
		}
	}
	for range 200 { // the emptied server must not reach the clients' zxids by itself
		require.NoError(t, limiter.Wait(ctx))
	}
	r.put(ctx, t, "/map/old")
	first, token := r.client(ctx, t), nextToken()

	tg.Kill(0)
	outage, endOutage := context.WithTimeout(ctx, first.SessionTimeout()+time.Second)
	defer endOutage()
	require.ErrorIs(t, limiter.Wait(outage), context.DeadlineExceeded)
	tg.Restart(t, 0)
	require.Equal(t, first.SessionID(), r.client(ctx, t).SessionID())
	require.Equal(t, token, nextToken())

	tg.Kill(0)
	tg.Wipe(t, 0)
	tg.Restart(t, 0)
	require.NoError(t, limiter.Wait(ctx))
	require.ErrorIs(t, first.Err(), zk.ErrSessionExpired)
	harness.WaitFor(t, "a leader on the emptied server", func() bool {
		_, err := recipes.NewElection(r.client(ctx, t), "/leader").Leader(ctx)
		return err == nil
	})
	r.put(ctx, t, "/map/new")
	require.Equal(t, []string{"new"}, r.reported("/map"))

	cancel()
	require.ErrorIs(t, leader.Wait(), context.Canceled)
}

// lastingReplica is a process with a SharedSession and a lasting cache.
type lastingReplica struct {
	session *recipes.SharedSession
	cache   *recipes.Cache
	paths   sync.Map // what the cache's events add up to
}

func newLastingReplica(ctx context.Context, t *testing.T, tg *harness.ZKTarget, network zk.Network, root string) *lastingReplica {
	r := new(lastingReplica)
	r.session = recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
		return zk.Connect(ctx, zk.ClientConfig{Servers: tg.Servers, Network: network})
	})
	t.Cleanup(func() { _ = r.session.Close() })

	r.cache = recipes.NewLastingCache(r.session, root)
	r.cache.OnEvent = func(e recipes.CacheEvent) { r.paths.Store(e.Node.Path, e.Type != recipes.CacheDeleted) }
	require.NoError(t, r.cache.Start(ctx))
	t.Cleanup(r.cache.Close)
	return r
}

func (r *lastingReplica) client(ctx context.Context, t *testing.T) *zk.Client {
	c, err := r.session.Client(ctx)
	require.NoError(t, err)
	return c
}

// put creates a znode, and requires that the replica's own cache shows it after Sync.
func (r *lastingReplica) put(ctx context.Context, t *testing.T, path string) {
	err := r.client(ctx, t).EnsurePath(ctx, path)
	for errors.Is(err, zk.ErrConnectionLoss) || errors.Is(err, zk.ErrSessionExpired) {
		err = r.client(ctx, t).EnsurePath(ctx, path)
	}
	require.NoError(t, err)

	require.NoError(t, r.cache.Sync(ctx))
	_, shown := r.cache.Node(path)
	require.True(t, shown, path)
}

// reported returns the sorted names below root that events have created and not deleted.
func (r *lastingReplica) reported(root string) (names []string) {
	for path, exists := range r.paths.Range {
		if exists.(bool) && path != "" && path != root {
			names = append(names, zk.BaseName(path.(string)))
		}
	}
	slices.Sort(names)
	return names
}
