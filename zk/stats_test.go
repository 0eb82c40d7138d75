package zk_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// A server counts what clients ask of it and what it does for them.
func TestStats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{})
		require.NoError(t, err)
		defer e.Close()
		s := e.Server(e.Leader())
		c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: e.Addrs()[s.ID()-1 : s.ID()], Network: e.Network()})
		require.NoError(t, err)
		before := s.Stats()
		const n = 20
		heard := make(chan struct{}, n)
		_, err = c.Create(t.Context(), "/a", []byte("x"), zk.Persistent)
		require.NoError(t, err)
		for range n {
			_, _, err := c.Get(t.Context(), "/a", zk.Watch(func(zk.Event) { heard <- struct{}{} }))
			require.NoError(t, err)
		}
		_, err = c.Set(t.Context(), "/a", []byte("y"), -1)
		require.NoError(t, err)
		synctest.Sleep(time.Second) // a tick
		require.Len(t, heard, n)
		after := s.Stats()
		require.GreaterOrEqual(t, after.PacketsReceived-before.PacketsReceived, int64(n+2))
		require.GreaterOrEqual(t, after.ReadLatency.Count-before.ReadLatency.Count, int64(n))
		require.Equal(t, 2, after.Learners)
		require.GreaterOrEqual(t, after.PacketsSent-before.PacketsSent, int64(n+3))
		require.Positive(t, after.BytesReceived)
		require.Equal(t, 1, after.Connections)
		require.Equal(t, before.WriteLatency.Count+2, after.WriteLatency.Count)
		require.Equal(t, int64(1), after.NodeChangedWatches.Sum)
		require.GreaterOrEqual(t, after.Commits-before.Commits, int64(2))
		require.GreaterOrEqual(t, after.Proposals-before.Proposals, int64(2))
		require.Positive(t, after.MinProposalBytes)
		require.GreaterOrEqual(t, after.MaxProposalBytes, after.MinProposalBytes)
		require.Positive(t, after.FsyncTime.Count)
		require.Positive(t, after.LeaderUptime)
		require.Equal(t, 3, after.QuorumSize)
		require.Equal(t, before.Znodes+1, after.Znodes)
		require.Positive(t, after.LastResponseBytes)

		s.ResetStats()
		reset := s.Stats()
		require.Less(t, reset.ReadLatency.Count, int64(n))
		require.Less(t, reset.PacketsReceived, int64(n))
		require.NoError(t, c.Close())
		synctest.Wait()
		require.Zero(t, s.Stats().Connections)
		require.Zero(t, s.Stats().ConnectionsDropped)
	})
}

// setQuota puts a quota on a path, as zkCli's setquota does.
func setQuota(t *testing.T, c *zk.Client, path, limits string) {
	at := "/zookeeper/quota" + path
	require.NoError(t, c.EnsurePath(t.Context(), at))
	for _, z := range [][2]string{{"/zookeeper_limits", limits}, {"/zookeeper_stats", "count=0,bytes=0"}} {
		_, err := c.Create(t.Context(), at+z[0], []byte(z[1]), zk.Persistent)
		require.NoError(t, err)
	}
}

// Every server tells what quotas allow and count, the leader what they refused,
// whichever server was asked; a multi is refused once.
func TestQuotaStats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Server: zk.Config{EnforceQuota: true}})
		require.NoError(t, err)
		defer e.Close()
		leader := e.Server(e.Leader())
		follower := e.Server(leader.ID()%3 + 1)
		c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: e.Addrs()[follower.ID()-1 : follower.ID()], Network: e.Network()})
		require.NoError(t, err)
		require.Empty(t, leader.Stats().Quotas)
		require.NoError(t, c.EnsurePath(t.Context(), "/app/jobs/1"))
		setQuota(t, c, "/app", "count=1,bytes=50=;countHardLimit=3")
		setQuota(t, c, "/app/jobs", "count=-1,bytes=10=;byteHardLimit=5")
		setQuota(t, c, "/b", "count=7")
		_, err = c.Set(t.Context(), "/app/jobs/1", []byte("123456"), zk.AnyVersion)
		require.ErrorIs(t, err, zk.ErrQuotaExceeded)
		_, err = c.Create(t.Context(), "/app/jobs/2-", []byte("123456"), zk.PersistentSequential)
		require.ErrorIs(t, err, zk.ErrQuotaExceeded)
		_, err = c.Multi(t.Context(), zk.CreateOp("/b", nil, zk.Persistent), zk.SetOp("/app/jobs", []byte("123456"), zk.AnyVersion), zk.DeleteOp("/b", zk.AnyVersion))
		require.ErrorIs(t, err, zk.ErrQuotaExceeded)
		_, err = c.Set(t.Context(), "/app/jobs/1", []byte("123"), zk.AnyVersion)
		require.NoError(t, err)
		time.Sleep(time.Second) // a tick
		want := []zk.QuotaStats{
			{Namespace: "app", Quotas: 2, CountLimit: 3 - 1, BytesLimit: 50 + 5, CountUsage: 3 + 2, BytesUsage: 3},
			{Namespace: "b", Quotas: 1, CountLimit: 7, BytesLimit: -1},
		}
		require.Equal(t, want, follower.Stats().Quotas)
		want[0].Refusals = 3
		require.Equal(t, want, leader.Stats().Quotas)

		for _, on := range []string{"/app/jobs", "/app"} {
			require.NoError(t, c.Delete(t.Context(), "/zookeeper/quota"+on+"/zookeeper_limits", zk.AnyVersion))
		}
		time.Sleep(time.Second)
		require.Equal(t, want[1:], follower.Stats().Quotas)
		want[0] = zk.QuotaStats{Namespace: "app", Refusals: 3}
		require.Equal(t, want, leader.Stats().Quotas)
		require.NoError(t, c.Close())
	})
}
