//go:build integration

package server_test

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// plantKinds makes znodes of every kind. The client's session is to stay.
func plantKinds(t *testing.T, c *zk.Client) {
	t.Helper()
	ctx := t.Context()
	for _, n := range []struct {
		path string
		data []byte
		mode zk.CreateMode
		acl  []zk.ACL
	}{
		{path: "/app", data: []byte("x")},
		{path: "/app/null"},
		{path: "/app/empty", data: []byte{}},
		{path: "/app/s-", mode: zk.PersistentSequential},
		{path: "/app/s-", mode: zk.PersistentSequential},
		{path: "/app/live", mode: zk.Ephemeral},
		{path: "/box", mode: zk.Container},
		{path: "/box/ttl", data: []byte("\x00\xff"), mode: zk.PersistentTTL(time.Hour)},
		{path: "/locked", acl: []zk.ACL{zk.DigestACL(zk.PermAll, "u", "p"), zk.WorldACL(zk.PermRead)}},
		{path: "/zookeeper/quota/app"},
		{path: "/zookeeper/quota/app/zookeeper_limits", data: []byte("count=5,bytes=-1")},
		{path: "/zookeeper/quota/app/zookeeper_stats", data: []byte("count=0,bytes=0")},
	} {
		_, err := c.Create(ctx, n.path, n.data, n.mode, n.acl...)
		require.NoError(t, err, n.path)
	}
	require.NoError(t, c.Delete(ctx, "/app/s-0000000002", zk.AnyVersion))
	for range 60 {
		_, err := c.Set(ctx, "/app", []byte("yz"), zk.AnyVersion)
		require.NoError(t, err)
	}
	_, err := c.SetACL(ctx, "/box", zk.AnyVersion, zk.WorldACL(zk.PermAll&^zk.PermAdmin))
	require.NoError(t, err)
}

// describeAll prints every znode but that of the configuration.
func describeAll(t *testing.T, c *zk.Client) string {
	t.Helper()
	var out strings.Builder
	for paths := []string{"/"}; len(paths) > 0; paths = paths[1:] {
		out.WriteString(describe(t, c, paths[0]))
		names, _, err := c.Children(t.Context(), paths[0])
		require.NoError(t, err)
		slices.Sort(names)
		for _, n := range names {
			if path := strings.TrimSuffix(paths[0], "/") + "/" + n; path != "/zookeeper/config" {
				paths = append(paths, path)
			}
		}
	}
	return out.String()
}

// content reads all files of a directory.
func content(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := make(map[string]string)
	require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, dir)
		if err != nil || d.IsDir() {
			files[name] = "directory"
			return err
		}
		b, err := os.ReadFile(path)
		files[name] = string(b)
		return err
	}))
	return files
}

// TestExport takes what a stopped server holds, in its snapshot and in the log behind it, to
// Apache's format and back: a client sees no difference.
func TestExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, dir, out := t.Context(), t.TempDir(), filepath.Join(t.TempDir(), "new", "dataDir")
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: dir, Server: zk.Config{ExtendedTypes: true, SnapCount: 50}})
		require.NoError(t, err)
		defer e.Close()
		c, err := e.Connect(ctx)
		require.NoError(t, err)
		defer c.Abandon()
		plantKinds(t, c)
		want := describeAll(t, c)
		zxid := c.LastZxid()
		cfg := seedConfig(1, nil)
		cfg.DataDir = filepath.Join(dir, "zk-1")
		_, err = datadir.Export(cfg, out)
		require.ErrorIs(t, err, vfs.ErrLocked)
		require.ErrorContains(t, err, ": stop the server, or export a snapshot of it")
		var snapshot bytes.Buffer
		_, err = e.Server(1).WriteSnapshot(ctx, &snapshot)
		require.NoError(t, err)
		require.NoError(t, e.Close())
		c.Abandon()

		before := content(t, dir)
		got, err := datadir.Export(cfg, out)
		require.NoError(t, err)
		require.Equal(t, datadir.Exported{Zxid: zxid, Znodes: 15, Sessions: 1, Options: []string{"-Dzookeeper.extendedTypesEnabled=true"}}, got)
		require.Equal(t, before, content(t, dir))
		of, err := datadir.ExportSnapshot(&snapshot, filepath.Join(dir, "of-snapshot"))
		require.NoError(t, err)
		require.Equal(t, got, of)
		written := content(t, filepath.Join(out, "version-2"))
		require.Len(t, written, 4)
		require.Equal(t, written, content(t, filepath.Join(dir, "of-snapshot", "version-2")))

		disk := vfs.NewMem()
		back, err := datadir.Import(seedConfig(1, disk), out, out)
		require.NoError(t, err)
		require.Equal(t, datadir.Imported{Zxid: got.Zxid, Znodes: got.Znodes, Sessions: got.Sessions}, back)
		e, err = zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, FS: disk, DataDir: "data", Server: zk.Config{ExtendedTypes: true}})
		require.NoError(t, err)
		defer e.Close()
		c, err = e.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		require.Equal(t, want, describeAll(t, c))
	})
}

// TestExportRefuses names what is wrong, and leaves nothing behind.
func TestExportRefuses(t *testing.T) {
	disk := vfs.NewMem()
	_, err := datadir.Import(seedConfig(1, disk), apacheFixture, "")
	require.NoError(t, err)
	out := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(out, "myid"), []byte("1\n"), 0o600))
	other, empty := seedConfig(2, disk), seedConfig(1, nil)
	other.DataDir, empty.DataDir = "data/zk-1", t.TempDir()
	for want, cfg := range map[string]servercfg.Config{
		"data/zk-3: file does not exist":          seedConfig(3, disk),
		"directory belongs to server 1, not 2":    other,
		"it never held all that was acknowledged": empty,
		"ID 1 is not one of Servers":              {ID: 1},
	} {
		_, err := datadir.Export(cfg, out)
		require.ErrorContains(t, err, want)
	}
	_, err = datadir.ExportSnapshot(strings.NewReader("vivtree"), out)
	require.ErrorContains(t, err, "it ends too early")
	require.Len(t, content(t, out), 2)

	got, err := datadir.Export(seedConfig(1, disk), out) // no server ran there yet: there is no log
	require.NoError(t, err)
	require.Equal(t, datadir.Exported{Zxid: 0x1e, Znodes: 21, Sessions: 1, Options: []string{"-Dzookeeper.extendedTypesEnabled=true"}}, got)
	_, err = datadir.Export(seedConfig(1, disk), out)
	require.EqualError(t, err, fmt.Sprintf("zk: export: %s: directory is not empty: it has version-2", out))
	_, err = datadir.ExportSnapshot(strings.NewReader(""), filepath.Join(out, "myid"))
	require.ErrorContains(t, err, "myid")
}

// TestExportSaysMaxbuffer tells what Apache ZooKeeper needs to read a large znode.
func TestExportSaysMaxbuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Server: zk.Config{FrameBytesMax: 4 << 20}})
		require.NoError(t, err)
		defer e.Close()
		c, err := zk.Connect(ctx, zk.ClientConfig{Servers: e.Addrs(), Network: e.Network(), RequestBytesMax: 4 << 20})
		require.NoError(t, err)
		defer c.Close()
		_, err = c.Create(ctx, "/large", make([]byte, 3<<20), zk.Persistent)
		require.NoError(t, err)
		var snapshot bytes.Buffer
		_, err = e.Server(1).WriteSnapshot(ctx, &snapshot)
		require.NoError(t, err)
		got, err := datadir.ExportSnapshot(&snapshot, t.TempDir())
		require.NoError(t, err)
		require.Equal(t, []string{"-Djute.maxbuffer=4194304"}, got.Options)
	})
}
