package zkclients

import (
	"context"
	"errors"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// zookeeper34POM names the last release of ZooKeeper 3.4, the oldest server that
// zk.Connect works with.
const zookeeper34POM = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>zookeeper34</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>3.4.14</version></dependency>
</dependencies></project>`

// TestOldest has the client work on ZooKeeper 3.4, and say of what that lacks that it
// does.
func TestOldest(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	tg := harness.StartApacheZKOf(t, 1, filepath.Join(harness.MavenJars(t, "zookeeper-3.4.14", zookeeper34POM), "*"), "")
	t.Run("creates", func(t *testing.T) { oldestCreates(t, tg.Connect(t)) })
	t.Run("what it lacks", func(t *testing.T) { oldestLacks(t, tg.Connect(t)) })
	t.Run("watch and lock", func(t *testing.T) { oldestWatches(t, tg, tg.Connect(t)) })
}

func oldestCreates(t *testing.T, c *zk.Client) {
	ctx := harness.Context(t)
	path, err := c.Create(ctx, "/a", []byte("one"), zk.Persistent)
	require.NoError(t, err)
	require.Equal(t, "/a", path)
	_, err = c.Create(ctx, "/a", nil, zk.Persistent)
	require.ErrorIs(t, err, zk.ErrNodeExists)
	for _, mode := range []zk.CreateMode{zk.Persistent, zk.Ephemeral, zk.PersistentSequential, zk.EphemeralSequential} {
		res, err := c.Do(ctx, zk.CreateOp("/do-", []byte("three"), mode))
		require.NoError(t, err)
		stat, err := c.Exists(ctx, res.Path)
		require.NoError(t, err)
		require.Equal(t, stat, res.Stat, mode)
		if !mode.Sequential() {
			require.NoError(t, c.Delete(ctx, res.Path, 0))
		}
	}
	var done sync.WaitGroup
	for range 100 {
		done.Add(1)
		c.Go(ctx, zk.CreateOp("/go-", nil, zk.PersistentSequential), func(res zk.OpResult) {
			defer done.Done()
			if res.Err != nil || res.Stat.Czxid == 0 || res.Stat.Czxid != res.Zxid {
				t.Errorf("%+v", res)
			}
		})
	}
	done.Wait()
	results, err := c.Multi(ctx, zk.CheckOp("/a", 0), zk.CreateOp("/m", nil, zk.Persistent), zk.CreateOp("/m/n-", nil, zk.EphemeralSequential), zk.SetOp("/a", nil, 0))
	require.NoError(t, err)
	require.Equal(t, "/m/n-0000000000", results[2].Path)
	results, err = c.Multi(ctx, zk.CreateOp("/z", nil, zk.Persistent), zk.DeleteOp("/m", zk.AnyVersion))
	require.ErrorIs(t, err, zk.ErrNotEmpty)
	require.ErrorIs(t, results[0].Err, zk.ErrRuntimeInconsistency)
	names, _, err := c.Children(ctx, "/")
	require.NoError(t, err)
	require.Len(t, names, 2+2+100, "each create was executed once")
	require.NoError(t, c.DeleteAll(ctx, "/"))
}

// oldestLacks asks for what the server would hang up on, while writes are on their way.
func oldestLacks(t *testing.T, c *zk.Client) {
	ctx := harness.Context(t)
	_, err := c.Create(ctx, "/n", nil, zk.Persistent)
	require.NoError(t, err)
	for name, f := range map[string]func() error{
		"container":         func() error { _, err := c.Create(ctx, "/c", nil, zk.Container); return err },
		"ttl":               func() error { _, err := c.Do(ctx, zk.CreateOp("/c", nil, zk.PersistentTTL(1))); return err },
		"container in one":  func() error { _, err := c.Multi(ctx, zk.CreateOp("/c", nil, zk.Container)); return err },
		"multi read":        func() error { _, err := c.MultiRead(ctx, zk.GetOp("/n")); return err },
		"add watch":         func() error { return c.AddWatch(ctx, "/n", zk.WatchRecursive, func(zk.Event) {}) },
		"remove watches":    func() error { return c.RemoveWatches(ctx, "/n", zk.AnyWatches) },
		"check watches":     func() error { return c.CheckWatches(ctx, "/n", zk.AnyWatches) },
		"who am i":          func() error { _, err := c.WhoAmI(ctx); return err },
		"ephemerals":        func() error { _, err := c.Ephemerals(ctx, "/"); return err },
		"count descendants": func() error { _, err := c.CountDescendants(ctx, "/"); return err },
		"reconfig":          func() error { _, _, err := c.Reconfig(ctx, zk.Reconfiguration{Leaving: []int64{7}}); return err },
	} {
		var wrote error
		var done sync.WaitGroup
		done.Add(50)
		for range 50 {
			c.Go(ctx, zk.SetOp("/n", nil, zk.AnyVersion), func(res zk.OpResult) { wrote = errors.Join(wrote, res.Err); done.Done() })
		}
		require.ErrorIs(t, f(), zk.ErrUnimplemented, name)
		done.Wait()
		require.NoError(t, wrote, name)
	}
}

// oldestWatches has watches outlive a connection, and a recipe lock and unlock.
func oldestWatches(t *testing.T, tg *harness.ZKTarget, other *zk.Client) {
	ctx := harness.Context(t)
	cut := tg.Cutter()
	c := tg.Connect(t, zk.ClientConfig{Network: cut, Chroot: "/" + harness.Escaped(t.Name())})
	_, err := c.Create(ctx, "/w", nil, zk.Persistent)
	require.NoError(t, err)
	told := make(chan zk.Event, 10)
	_, _, err = c.Get(ctx, "/w", zk.Watch(func(e zk.Event) { told <- e }))
	require.NoError(t, err)
	cut.Cut(true)
	_, err = other.Set(ctx, "/w", []byte("x"), 0)
	require.NoError(t, err)
	cut.Heal()
	require.Equal(t, zk.EventDataChanged, (<-told).Type)

	first, err := recipes.NewMutex(c, "/lock").Lock(ctx)
	require.NoError(t, err)
	next := later(func() (*recipes.Grant, error) { return recipes.NewMutex(other, "/lock").Lock(ctx) })
	require.NoError(t, first.Release(context.WithoutCancel(ctx)))
	require.NoError(t, next(t).Release(ctx))
}
