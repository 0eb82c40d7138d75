//go:build integration

package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// plantWrongTree has a server apply the newest transaction once more, to the tree
// before it, as if it had said something else.
func (f *flock) plantWrongTree(id int64, write func()) {
	s := f.servers[id]
	onLoop := func(do func(*server.Loop)) {
		require.True(f.t, s.OnLoop(f.t.Context(), do))
	}
	synctest.Wait()
	var wrong *tree.Tree
	var err error
	onLoop(func(s *server.Loop) { wrong, err = s.CopyTree() })
	require.NoError(f.t, err)
	write()
	synctest.Wait()
	var code jute.Code
	onLoop(func(s *server.Loop) {
		code = s.ReplaceTree(wrong, &tree.Txn{
			Kind: tree.KindOp, Features: tree.FeatureInternal,
			Op: jute.Op{Type: jute.OpCreate, Path: "/wrong", ACL: []jute.ACL{{Perms: jute.PermAll, ID: jute.ID{Scheme: "world", ID: "anyone"}}}},
		})
	})
	require.Equal(f.t, jute.CodeOK, code)
}

// startDigests starts an ensemble of n servers.
func startDigests(t *testing.T, n int64, edit func(*servercfg.Config)) *flock {
	f := newFlock(t, func(c *servercfg.Config) {
		c.ReconfigEnabled = false
		if edit != nil {
			edit(c)
		}
	})
	f.startAll(n)
	return f
}

// startAll starts the servers 1 to n of a new ensemble, the last of them observers.
func (f *flock) startAll(n int64, observers ...int64) {
	var ids []int64
	for id := int64(1); id <= n; id++ {
		ids = append(ids, id)
	}
	for _, id := range ids {
		f.start(id, true, roles(ids, observers...)...)
	}
	f.ready(ids...)
}

func (f *flock) stops(id int64, why string) {
	f.t.Helper()
	s := f.servers[id]
	select {
	case <-s.Done():
	case <-time.After(time.Minute):
		require.FailNow(f.t, "it goes on", "server %d: %+v", id, s.Status())
	}
	require.ErrorContains(f.t, s.Err(), why)
	delete(f.servers, id) // its Close has said what it had to
}

// One server's tree differs from what a quorum holds: it stops, be it the leader
// or not, and the others go on (P10).
func TestDifferingTreeStops(t *testing.T) {
	for _, c := range []struct {
		name   string
		n      int64
		leader bool
	}{{"follower-of-3", 3, false}, {"leader-of-3", 3, true}, {"follower-of-5", 5, false}, {"leader-of-5", 5, true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startDigests(t, c.n, nil)
				wrong := f.leader()
				if !c.leader {
					wrong = wrong%c.n + 1
				}
				other := wrong%c.n + 1
				cl := f.connect(other)
				set := func() {
					_, err := cl.Set(t.Context(), "/a", []byte("y"), zk.AnyVersion)
					require.NoError(t, err)
				}
				_, err := cl.Create(t.Context(), "/a", []byte("x"), zk.Persistent)
				require.NoError(t, err)
				f.plantWrongTree(wrong, set)
				for range 3 {
					set()
				}
				f.stops(wrong, "differs from a quorum's")
				for id := range f.servers {
					f.ready(id)
				}
				set()
				require.NoError(t, cl.Sync(t.Context(), "/"))
				_, err = cl.Exists(t.Context(), "/wrong")
				require.ErrorIs(t, err, zk.ErrNoNode)
				synctest.Wait()
				for id, s := range f.servers {
					require.NoError(t, s.Err(), "server %d", id)
				}
				require.NoError(t, cl.Close())
			})
		})
	}
}

// A leader whose tree is wrong, and that has proposed nothing since, so that nobody
// has noticed, does not give it to a server that lost its disk: it is found out.
func TestWrongTreeIsNotHandedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDigests(t, 3, func(c *servercfg.Config) { c.SnapCount, c.FrameBytesMax, c.PeerQueueBytesMax = 20, 8192, 8*8192 })
		wrong := f.leader()
		empty, other := wrong%3+1, (wrong+1)%3+1
		cl := f.connect(wrong, other)
		_, err := cl.Create(t.Context(), "/a", []byte("x"), zk.Persistent)
		require.NoError(t, err)
		set := func() {
			_, err := cl.Set(t.Context(), "/a", make([]byte, 4000), zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, f.servers[empty].Close())
		for range 100 { // more than the log keeps
			set()
		}
		time.Sleep(time.Second) // no snapshot is due
		f.plantWrongTree(wrong, set)
		delete(f.disks, empty)
		f.start(empty, false, specs(1, 2, 3)...)
		f.stops(wrong, "no quorum holds one")
		f.stops(other, "no quorum holds one")
		require.Empty(t, f.snapshotsOf(empty), "it got a tree that nobody vouches for")

		// What was wrong was in memory only: the two come back, and give what is right.
		f.start(wrong, false, specs(1, 2, 3)...)
		f.start(other, false, specs(1, 2, 3)...)
		f.ready(1, 2, 3)
		require.NotEmpty(t, f.snapshotsOf(empty))
		there := f.connect(empty)
		require.NoError(t, there.Sync(t.Context(), "/"))
		_, err = there.Exists(t.Context(), "/wrong")
		require.ErrorIs(t, err, zk.ErrNoNode)
		require.NoError(t, there.Close())
		require.NoError(t, cl.Close())
	})
}

// With five servers there is a quorum that finds the wrong leader out before it
// hands out its tree; the next leader gives the right one.
func TestWrongLeaderOfFiveIsFoundOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDigests(t, 5, func(c *servercfg.Config) { c.SnapCount, c.FrameBytesMax, c.PeerQueueBytesMax = 20, 8192, 8*8192 })
		wrong := f.leader()
		empty := wrong%5 + 1
		cl := f.connect(empty%5 + 1)
		_, err := cl.Create(t.Context(), "/a", []byte("x"), zk.Persistent)
		require.NoError(t, err)
		set := func() {
			_, err := cl.Set(t.Context(), "/a", make([]byte, 4000), zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, f.servers[empty].Close())
		for range 100 {
			set()
		}
		f.plantWrongTree(wrong, set)
		delete(f.disks, empty)
		f.start(empty, false, specs(1, 2, 3, 4, 5)...)
		f.stops(wrong, "differs from a quorum's")
		f.ready(empty)
		require.NotEmpty(t, f.snapshotsOf(empty))
		there := f.connect(empty)
		require.NoError(t, there.Sync(t.Context(), "/"))
		_, err = there.Exists(t.Context(), "/wrong")
		require.ErrorIs(t, err, zk.ErrNoNode)
		require.NoError(t, there.Close())
		require.NoError(t, cl.Close())
	})
}

// Two servers that differ cannot tell who is right: both stop.
func TestTwoThatDifferStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDigests(t, 2, nil)
		cl := f.connect(1)
		_, err := cl.Create(t.Context(), "/a", []byte("x"), zk.Persistent)
		require.NoError(t, err)
		set := func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _ = cl.Set(ctx, "/a", []byte("y"), zk.AnyVersion) // may come to nothing
		}
		f.plantWrongTree(1, set)
		set()
		set()
		f.stops(1, "no quorum holds one")
		f.stops(2, "no quorum holds one")
		_ = cl.Close() // nobody is there to hear it
	})
}

// An observer whose tree differs stops, and makes no voter doubt its own; one whose
// tree is right finds a wrong leader out with the others, and goes on with the next.
func TestObserverAndDigests(t *testing.T) {
	for _, wrongObserver := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const observer = 4
			f := newFlock(t, func(c *servercfg.Config) { c.ReconfigEnabled = false })
			f.startAll(observer, observer)
			wrong := f.leader()
			if wrongObserver {
				wrong = observer
			}
			c := f.connect(f.leader()%3 + 1)
			_, err := c.Create(t.Context(), "/a", nil, zk.Persistent)
			require.NoError(t, err)
			set := func() {
				_, err := c.Set(t.Context(), "/a", nil, zk.AnyVersion)
				require.NoError(t, err)
			}
			f.plantWrongTree(wrong, set)
			set()
			set()
			f.stops(wrong, "differs from a quorum's")
			set()
			for id, s := range f.servers {
				f.ready(id)
				require.NoError(t, s.Err())
				if wrongObserver {
					require.Zero(t, s.Stats().DigestMismatches, "server %d", id)
				}
			}
			require.NoError(t, c.Close())
		})
	}
}

// While a configuration is on its way it takes quorums of both to find a server out,
// or to vouch for a tree that a learner wants: the leader's is wrong, the members of
// the new configuration are cut off, and only when they are heard again it stops.
func TestDisputeWhileReconfiguring(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) {
			c.SyncLimit, c.SnapCount, c.FrameBytesMax, c.PeerQueueBytesMax = 200, 20, 8192, 8*8192
		})
		f.startAll(3)
		for id := int64(4); id <= 6; id++ {
			f.start(id, false, specs(1, 2, 3, id)...)
		}
		f.ready(4, 5, 6)
		require.NoError(t, f.servers[6].Close())
		wrong := f.leader()
		other := wrong%3 + 1
		c := f.connect(other)
		_, err := c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		set := func() {
			_, err := c.Set(t.Context(), "/a", make([]byte, 4000), zk.AnyVersion)
			require.NoError(t, err)
		}
		for range 100 { // more than the log keeps
			set()
		}
		time.Sleep(time.Second)
		f.plantWrongTree(wrong, set)
		before := f.snapshotsOf(6)
		for _, cut := range []string{"zk-4", "zk-5"} {
			for _, id := range []string{"zk-1", "zk-2", "zk-3"} {
				f.memory.Partition(cut, id)
			}
		}
		next := specs(wrong, 4, 5)
		f.servers[wrong].AskReconfig(reconfigTo(next))
		synctest.Wait()
		leader := f.servers[wrong]
		var pending, disputed bool
		look := func() {
			require.True(t, leader.OnLoop(t.Context(), func(leader *server.Loop) {
				pending, disputed = leader.Peer().Memberships().Pending != nil, leader.Disputed()
			}))
		}
		look()
		require.True(t, pending)
		f.start(6, false, specs(1, 2, 3, 6)...) // it wants the leader's tree
		time.Sleep(2 * time.Second)
		look()
		require.True(t, pending)
		require.True(t, disputed)
		require.NoError(t, leader.Err(), "a quorum of the old configuration is not enough")
		require.Equal(t, before, f.snapshotsOf(6))
		f.memory.Heal()
		f.stops(wrong, "differs from a quorum's")
		f.start(wrong, false, specs(1, 2, 3)...) // what is on its disk is right
		f.ready(wrong, 4, 5)
		there := f.connect(wrong)
		require.NoError(t, there.Sync(t.Context(), "/"))
		_, err = there.Exists(t.Context(), "/wrong")
		require.ErrorIs(t, err, zk.ErrNoNode)
		for id, s := range f.servers {
			require.NoError(t, s.Err(), "server %d", id)
		}
		require.NoError(t, there.Close())
		require.NoError(t, c.Close())
	})
}

// reconfigTo is the request for a whole new configuration.
func reconfigTo(members []membership.ServerSpec) []byte {
	lines := membership.FormatMembers(members, 0)
	q := jute.ReconfigRequest{Members: &lines, ConfigVersion: int64(zk.AnyVersion)}
	txn := tree.Txn{Kind: tree.KindSetProperty, Name: "reconfig", Value: q.Append(nil)}
	return tree.AppendTxn(nil, &txn)
}
