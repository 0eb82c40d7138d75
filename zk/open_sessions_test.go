package zk_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// leaveEphemeral starts an ensemble on dir, and stops it while a session owns /lock.
func leaveEphemeral(t *testing.T, dir string, servers int) {
	e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: servers, DataDir: dir})
	require.NoError(t, err)
	c, err := e.Connect(t.Context())
	require.NoError(t, err)
	_, err = c.Create(t.Context(), "/lock", nil, zk.Ephemeral)
	require.NoError(t, err)
	c.Abandon()
	require.NoError(t, e.Close())
}

func TestOpenEndsTheSessionsOfAFile(t *testing.T) {
	for _, servers := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			leaveEphemeral(t, dir, servers)
			_, err := sessionFrom(t, openAll(t, zk.ClientConfig{}, "file:"+dir)[0]).Exists(t.Context(), "/lock")
			require.ErrorIs(t, err, zk.ErrNoNode)
		})
	}
}

func TestOtherStartsKeepSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		leaveEphemeral(t, dir, 1)
		member := openAll(t, zk.ClientConfig{Network: zk.NewMemoryNetwork()}, "node:"+dir+"?network=custom")[0]
		_, err := sessionFrom(t, member).Exists(ctx, "/lock")
		require.NoError(t, err)
		require.NoError(t, member.Close())

		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: dir})
		require.NoError(t, err)
		defer e.Close()
		c, err := e.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		_, err = c.Exists(ctx, "/lock")
		require.NoError(t, err)
	})
}

func TestShutdownDoesNotWaitForASessionWithoutEphemerals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openAll(t, zk.ClientConfig{}, "mem:")[0]
		sessionFrom(t, c)
		began := time.Now()
		require.NoError(t, c.Shutdown(t.Context()))
		require.Less(t, time.Since(began), time.Second, "of virtual time")
	})
}

func TestOpenPermitsATimeToLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := zk.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: new(testlog.Buffer).Logger()}
		addresses := append([]string{"mem:", "file:" + t.TempDir()}, customMembers(t, testsecret.File(t, secret.New()))...)
		var clients []*zk.Client
		for _, c := range openAll(t, cfg, addresses...)[:3] {
			client := sessionFrom(t, c)
			_, err := client.Create(t.Context(), "/brief", nil, zk.PersistentTTL(time.Second))
			require.NoError(t, err)
			clients = append(clients, client)
		}

		testwait.Sleep(20 * time.Second)
		for _, client := range clients {
			_, err := client.Exists(t.Context(), "/brief")
			require.ErrorIs(t, err, zk.ErrNoNode)
		}
	})
}

func TestOpenDeletesTheExpiredZnodesOfAFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: dir, Server: zk.Config{ExtendedTypes: true}})
		require.NoError(t, err)
		c, err := e.Connect(ctx)
		require.NoError(t, err)
		hour := zk.PersistentTTL(time.Hour)
		_, err = c.Multi(ctx,
			zk.CreateOp("/gone", nil, hour), zk.CreateOp("/gone/child", nil, hour), zk.CreateOp("/gone/lock", nil, zk.Ephemeral),
			zk.CreateOp("/parent", nil, hour), zk.CreateOp("/parent/child", nil, zk.Persistent),
			zk.CreateOp("/young", nil, zk.PersistentTTL(3*time.Hour)))
		require.NoError(t, err)
		c.Abandon()
		require.NoError(t, e.Close())

		testwait.Sleep(2 * time.Hour)
		names, _, err := sessionFrom(t, openAll(t, zk.ClientConfig{}, "file:"+dir)[0]).Children(ctx, "/")
		require.NoError(t, err)
		require.NotContains(t, names, "gone")
		require.Subset(t, names, []string{"parent", "young"})
	})
}

// fillWithZnodes writes until the disk is full. A refusal can let a compaction free some space, so it takes several.
func fillWithZnodes(t *testing.T, c *zk.Client, data []byte) {
	for refusals := 0; refusals < 3; {
		_, err := c.Create(t.Context(), "/ballast", data, zk.PersistentSequential)
		if err == nil {
			refusals = 0
			continue
		}
		require.ErrorIs(t, err, zk.ErrQuotaExceeded)
		refusals++
		testwait.Sleep(2 * time.Second)
	}
}

func TestExpiredZnodesFailNoStartOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, disk := t.Context(), vfs.NewMem()
		cfg := zk.EnsembleConfig{
			Servers: 1, DataDir: "data", FS: disk, ExpireSessions: true, Server: zk.Config{ExtendedTypes: true}, Logger: new(testlog.Buffer).Logger(),
		}
		disk.SetCapacity(20 << 20)
		ballast := make([]byte, 500_000)
		for run := range 2 {
			e, err := zk.StartEnsemble(ctx, cfg)
			require.NoError(t, err)
			c, err := e.Connect(ctx)
			require.NoError(t, err)
			_, err = c.Exists(ctx, "/mark")
			require.ErrorIs(t, err, zk.ErrNoNode)
			if run == 0 {
				_, err = c.Create(ctx, "/mark", nil, zk.PersistentTTL(time.Minute))
				require.NoError(t, err)
				fillWithZnodes(t, c, ballast)
			}
			_, err = c.Create(ctx, "/more", ballast, zk.Persistent)
			require.ErrorIs(t, err, zk.ErrQuotaExceeded, "in run %d", run)
			c.Abandon()
			require.NoError(t, e.Close())
			disk.Fill()
			testwait.Sleep(time.Hour)
		}
	})
}

func TestRefusedTimeToLiveNamesTheSetting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer e.Close()
		c, err := e.Connect(t.Context())
		require.NoError(t, err)
		defer c.Close()

		op := zk.CreateOp("/brief", nil, zk.PersistentTTL(time.Second))
		_, alone := c.Do(t.Context(), op)
		_, inMulti := c.Multi(t.Context(), op)
		for _, err := range []error{alone, inMulti} {
			require.ErrorIs(t, err, zk.ErrUnimplemented)
			require.ErrorContains(t, err, "ExtendedTypes")
		}
	})
}
