//go:build integration

package server_test

import (
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server that lost its disk gets the leader's tree over a slow link, while clients
// write more than its queue holds, or than is sent ahead, but less than the link
// carries. One snapshot is enough for it to catch up.
func TestSnapshotWhileClientsWrite(t *testing.T) {
	for _, load := range []struct{ writes, bytes, queue int }{{1, 500, 128 << 10}, {20, 10, 1 << 20}} { // a ms
		synctest.Test(t, func(t *testing.T) {
			f := newFlock(t, func(c *servercfg.Config) {
				c.SnapCount, c.FrameBytesMax, c.PeerQueueBytesMax = 30_000, 16<<10, load.queue
			})
			f.startAll(3)
			leader := f.leader()
			lost := leader%3 + 1
			c := f.connect(leader)
			for range 800 {
				_, err := c.Create(t.Context(), "/n-", make([]byte, 10_000), zk.PersistentSequential)
				require.NoError(t, err)
				synctest.Wait() // else a follower may fall behind, and get a snapshot that would be counted
			}
			set := func(bytes int) {
				c.Go(t.Context(), zk.SetOp("/n-0000000000", make([]byte, bytes), zk.AnyVersion), func(r zk.OpResult) {
					if r.Err != nil {
						t.Error(r.Err)
					}
				})
			}
			for range 1000 { // the log is longer than the tree is large
				set(10_000)
				synctest.Wait()
			}
			require.NoError(t, c.Sync(t.Context(), "/"))
			require.NoError(t, f.servers[lost].Close())
			f.disks[lost] = vfs.NewMem()
			sent := f.servers[leader].Stats().SnapshotsSent
			f.memory.Delay(flockHost(leader), flockHost(lost), 100*time.Millisecond)
			f.start(lost, false, specs(1, 2, 3)...)
			for began := time.Now(); f.servers[lost].Health() != nil; time.Sleep(time.Millisecond) {
				require.Less(t, time.Since(began), 20*time.Second, "it begins again and again")
				for range load.writes {
					set(load.bytes)
				}
			}
			require.Equal(t, sent+1, f.servers[leader].Stats().SnapshotsSent)
			require.NoError(t, c.Close())
		})
	}
}

func flockHost(id int64) string { return "zk-" + strconv.FormatInt(id, 10) }

// All servers stop. Since the last snapshot more was written than a peer's queue holds,
// and one of them was away meanwhile. The one that has it all leads, and brings that one
// up to date: there is no quorum without it.
func TestMoreThanAQueueSinceTheLastSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.FrameBytesMax, c.PeerQueueBytesMax = 8192, 8*8192 })
		f.startAll(3)
		has := f.leader()
		away := has%3 + 1
		c := f.connect(has)
		require.NoError(t, f.servers[away].Close())
		for range 100 {
			_, err := c.Create(t.Context(), "/n-", make([]byte, 4000), zk.PersistentSequential)
			require.NoError(t, err)
		}
		for id := range f.servers {
			require.NoError(t, f.servers[id].Close())
		}
		f.start(has, false, specs(1, 2, 3)...)
		f.start(away, false, specs(1, 2, 3)...)
		f.ready(has, away)
		require.NoError(t, c.Close())
	})
}

// A server was away while the others took so many small writes that the leader's log
// just makes up for them: what frames add to each is more than the link's queue holds.
func TestLongHistoryOfSmallWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.FrameBytesMax, c.PeerQueueBytesMax = 8192, 8*8192 })
		f.startAll(3)
		leader := f.leader()
		away := leader%3 + 1
		c := f.connect(leader)
		for range 1300 {
			_, err := c.Create(t.Context(), "/n-", make([]byte, 8000), zk.PersistentSequential)
			require.NoError(t, err)
		}
		s := f.servers[leader]
		for f.servers[away].Status().Zxid != s.Status().Zxid { // its connection may have started over
			time.Sleep(time.Millisecond)
		}
		require.NoError(t, f.servers[away].Close())
		began := 0
		require.True(t, s.OnLoop(t.Context(), func(s *server.Loop) { began = s.AppliedBytes() }))
		for wrote, enough := 0, s.TreeBytes()/2-50_000; wrote < enough; {
			for range 100 {
				c.Go(t.Context(), zk.SetOp("/n-0000000000", nil, zk.AnyVersion), func(r zk.OpResult) {
					if r.Err != nil {
						t.Error(r.Err)
					}
				})
			}
			require.NoError(t, c.Sync(t.Context(), "/"))
			require.True(t, s.OnLoop(t.Context(), func(s *server.Loop) { wrote = s.AppliedBytes() - began }))
		}
		f.start(away, false, specs(1, 2, 3)...)
		f.ready(away)
		require.NoError(t, c.Close())
	})
}

// The leader's disk takes longer to read what a server lacks than that server waits. It
// is read once, and serves.
func TestHistoryReadSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		var reads atomic.Int64
		f := newFlock(t, nil)
		f.edit = func(c *servercfg.Config) {
			c.FS = vfs.Inject(f.disks[c.ID], func(op vfs.Op) error {
				if slow.Load() && op.Kind == vfs.OpRead {
					reads.Add(1)
					time.Sleep(20 * time.Millisecond)
				}
				return nil
			})
		}
		f.startAll(3)
		leader := f.leader()
		away := leader%3 + 1
		c := f.connect(leader)
		_, err := c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		require.NoError(t, f.servers[away].Close())
		for range 9000 { // more than the history in memory holds
			_, err := c.Set(t.Context(), "/a", make([]byte, 1000), zk.AnyVersion)
			require.NoError(t, err)
		}
		f.start(away, false, specs(1, 2, 3)...)
		slow.Store(true)
		f.ready(away)
		require.Less(t, reads.Load(), int64(400))
		require.NoError(t, c.Close())
	})
}

// oneStands is three servers, of which the disk of the one that still names stands still.
func oneStands(t *testing.T) (f *flock, still *atomic.Int64) {
	f, still = newFlock(t, nil), new(atomic.Int64)
	f.edit = func(c *servercfg.Config) {
		id := c.ID
		c.FrameBytesMax, c.PeerQueueBytesMax = 64<<10, 512<<10
		c.FS = vfs.Inject(f.disks[id], func(vfs.Op) error {
			for still.Load() == id {
				time.Sleep(10 * time.Millisecond)
			}
			return nil
		})
	}
	f.startAll(3)
	return f, still
}

// The disk of a follower stands still while the others take many large writes. They do
// not pile up in its memory, and it has them soon after its disk works again.
func TestFollowerWhoseDiskStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, still := oneStands(t)
		defer still.Store(0)
		leader := f.leader()
		slow := leader%3 + 1
		c := f.connect(leader)
		_, err := c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		still.Store(slow)
		const bytes = 50_000
		for range 200 {
			_, err := c.Set(t.Context(), "/a", make([]byte, bytes), zk.AnyVersion)
			require.NoError(t, err)
			s := f.servers[slow]
			var st zab.Status
			require.True(t, s.OnLoop(t.Context(), func(s *server.Loop) { st = s.Peer().Status() }))
			require.LessOrEqual(t, int(st.LastZxid-st.Durable)*bytes, 3*s.Config().PeerQueueBytesMax)
		}
		still.Store(0)
		f.ready(slow)
		there := f.connect(slow)
		require.NoError(t, there.Sync(t.Context(), "/"))
		_, st, err := there.Get(t.Context(), "/a")
		require.NoError(t, err)
		require.EqualValues(t, 200, st.Version)
		require.NoError(t, there.Close())
		require.NoError(t, c.Close())
	})
}

// The disk of the leader stands still while the followers commit many large writes
// without it. They do not pile up in its memory: another server leads, at once, and the
// old leader has them soon after its disk works again.
func TestLeaderWhoseDiskStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, still := oneStands(t)
		defer still.Store(0)
		slow := f.leader()
		c := f.connect(slow%3+1, (slow+1)%3+1)
		_, err := c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		still.Store(slow)
		const bytes = 50_000
		s := f.servers[slow]
		for range 200 {
			began := time.Now()
			_, err := c.Set(t.Context(), "/a", make([]byte, bytes), zk.AnyVersion)
			require.NoError(t, err)
			require.Less(t, time.Since(began), s.Config().TickTime*time.Duration(s.Config().SyncLimit), "the others wait for its silence")
			time.Sleep(time.Millisecond) // else no server's clock ticks
			var st zab.Status
			require.True(t, s.OnLoop(t.Context(), func(s *server.Loop) { st = s.Peer().Status() }))
			require.LessOrEqual(t, int(st.LastZxid-st.Durable)*bytes, 4*s.Config().PeerQueueBytesMax)
		}
		require.NotEqual(t, slow, f.leader())
		still.Store(0)
		f.ready(slow)
		there := f.connect(slow)
		require.NoError(t, there.Sync(t.Context(), "/"))
		_, st, err := there.Get(t.Context(), "/a")
		require.NoError(t, err)
		require.EqualValues(t, 200, st.Version)
		require.NoError(t, there.Close())
		require.NoError(t, c.Close())
	})
}
