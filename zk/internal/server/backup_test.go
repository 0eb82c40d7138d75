//go:build integration

package server_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/apache"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

const apacheFixture = "../apache/testdata/3.8"

// seedConfig is server id of three, on a disk of its own.
func seedConfig(id int64, fs vfs.FS) servercfg.Config {
	cfg := servercfg.Config{ID: id, FS: fs, DataDir: fmt.Sprintf("data/zk-%d", id)}
	for i := range int64(3) {
		cfg.Servers = append(cfg.Servers, membership.ServerSpec{ID: i + 1, Peer: fmt.Sprintf("127.0.0.1:%d", 2888+i)})
	}
	return cfg
}

// TestImport moves what Apache ZooKeeper 3.8 left to an ensemble of three: a
// client sees what a client saw there, and can go on.
func TestImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		for id := range int64(3) {
			got, err := datadir.Import(seedConfig(id+1, fs), apacheFixture, "")
			require.NoError(t, err)
			require.Equal(t, datadir.Imported{Zxid: 0x1e, Znodes: 21, Sessions: 1}, got)
		}
		ctx := t.Context()
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{FS: fs, DataDir: "data", Server: zk.Config{ExtendedTypes: true}})
		require.NoError(t, err)
		defer func() { require.NoError(t, e.Close()) }()
		c, err := zk.Connect(ctx, zk.ClientConfig{Servers: e.Addrs(), Network: e.Network()})
		require.NoError(t, err)
		defer c.Close()
		want, err := os.ReadFile(filepath.Join(apacheFixture, "znodes.txt"))
		require.NoError(t, err)
		for line := range strings.Lines(string(want)) {
			path, _, _ := strings.Cut(line, " ")
			require.Equal(t, line, describe(t, c, path))
		}
		path, err := c.Create(ctx, "/app/s-", nil, zk.PersistentSequential)
		require.NoError(t, err)
		require.Equal(t, "/app/s-0000000007", path)
		_, err = c.Set(ctx, "/locked", nil, zk.AnyVersion)
		require.ErrorIs(t, err, zk.ErrNoAuth)
		require.NoError(t, c.AddAuth(ctx, zk.DigestAuth("u", "p")))
		_, err = c.Set(ctx, "/locked", nil, zk.AnyVersion)
		require.NoError(t, err)
	})
}

// describe prints a znode as znodes.txt does.
func describe(t *testing.T, c *zk.Client, path string) string {
	data, s, err := c.Get(t.Context(), path)
	require.NoError(t, err)
	list, _, err := c.ACL(t.Context(), path)
	require.NoError(t, err)
	shown := fmt.Sprintf("%q", data)
	if data == nil {
		shown = "null"
	}
	var acl []string
	for _, a := range list {
		acl = append(acl, fmt.Sprintf("%d:%s:%s", a.Perms, a.ID.Scheme, a.ID.ID))
	}
	return fmt.Sprintf("%s %s czxid=%#x mzxid=%#x pzxid=%#x ctime=%d mtime=%d version=%d cversion=%d aversion=%d children=%d owner=%#x acl=%s\n",
		path, shown, s.Czxid, s.Mzxid, s.Pzxid, s.Ctime, s.Mtime, s.Version, s.Cversion, s.Aversion, s.NumChildren, uint64(s.EphemeralOwner),
		strings.Join(acl, " "))
}

// TestImportRefuses names what is wrong, and writes nothing.
func TestImportRefuses(t *testing.T) {
	fs := vfs.NewMem()
	_, err := datadir.Import(seedConfig(1, fs), "nowhere", "")
	require.EqualError(t, err, "zk: import: nowhere: not a directory")
	_, err = datadir.Import(seedConfig(1, fs), t.TempDir(), "")
	require.ErrorContains(t, err, "no snapshot")
	_, err = datadir.Import(seedConfig(1, fs), apacheFixture, "")
	require.NoError(t, err)
	_, err = datadir.Import(seedConfig(1, fs), apacheFixture, "")
	require.ErrorContains(t, err, "data/zk-1: directory is not empty")
	_, err = datadir.Import(servercfg.Config{ID: 4}, apacheFixture, "")
	require.ErrorContains(t, err, "config")
}

// TestRestore takes a snapshot of a server under way and starts another ensemble
// of it.
func TestRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{})
		require.NoError(t, err)
		leader := e.Server(e.Leader()) // a follower may have applied what it has not yet
		c, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{leader.Addrs()[0].String()}, Network: e.Network()})
		require.NoError(t, err)
		for i := range 100 {
			_, err := c.Create(ctx, fmt.Sprintf("/n-%d", i), []byte{byte(i)}, zk.Persistent)
			require.NoError(t, err)
		}
		require.NoError(t, c.Sync(ctx, "/"))
		var backup bytes.Buffer
		zxid, err := leader.WriteSnapshot(ctx, &backup)
		require.NoError(t, err)
		require.GreaterOrEqual(t, zxid, c.LastZxid())
		require.NoError(t, c.Close())
		require.NoError(t, e.Close())

		ended, cancel := context.WithCancel(ctx)
		cancel()
		_, err = e.Server(1).WriteSnapshot(ended, &backup)
		require.Error(t, err)

		fs := vfs.NewMem()
		for id := range int64(3) {
			got, err := datadir.Restore(seedConfig(id+1, fs), bytes.NewReader(backup.Bytes()))
			require.NoError(t, err)
			require.Equal(t, zxid, got.Zxid)
		}
		_, err = datadir.Restore(seedConfig(1, vfs.NewMem()), bytes.NewReader(backup.Bytes()[:backup.Len()-1]))
		require.ErrorContains(t, err, "it ends too early")
		e, err = zk.StartEnsemble(ctx, zk.EnsembleConfig{FS: fs, DataDir: "data"})
		require.NoError(t, err)
		defer e.Close()
		c, err = zk.Connect(ctx, zk.ClientConfig{Servers: e.Addrs(), Network: e.Network(), SessionTimeout: 10 * time.Second})
		require.NoError(t, err)
		defer c.Close()
		for i := range 100 {
			data, _, err := c.Get(ctx, fmt.Sprintf("/n-%d", i))
			require.NoError(t, err)
			require.Equal(t, []byte{byte(i)}, data)
		}
		_, err = c.Create(ctx, "/after", nil, zk.Persistent)
		require.NoError(t, err)
		require.Greater(t, c.LastZxid(), zxid)
	})
}

// The servers are restored a minute apart. Two start alone, which skips epochs, and the third has the highest epoch.
func TestEachRestoreIssuesHigherZxids(t *testing.T) {
	for _, isBackup := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			original, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
			require.NoError(t, err)
			c, err := original.Connect(ctx)
			require.NoError(t, err)
			require.NoError(t, c.Put(ctx, "/token", nil))
			highest := c.LastZxid()
			require.NoError(t, c.Close())
			var saved bytes.Buffer
			if isBackup {
				err = original.Server(1).WriteBackup(ctx, &saved)
			} else {
				_, err = original.Server(1).WriteSnapshot(ctx, &saved)
			}
			require.NoError(t, err)
			require.NoError(t, original.Close())

			for _, pause := range []time.Duration{time.Minute, 2 * time.Hour, 2 * time.Hour, 200 * 24 * time.Hour, 24 * time.Hour} {
				testwait.Sleep(pause)
				fs := vfs.NewMem()
				network := zk.NewMemoryNetwork()
				specs := []zk.ServerSpec{{ID: 1, Peer: "zk-1:2888"}, {ID: 2, Peer: "zk-2:2888"}, {ID: 3, Peer: "zk-3:2888"}}
				var configs []zk.Config
				for _, spec := range specs {
					host := fmt.Sprint("zk-", spec.ID)
					cfg := zk.Config{
						ID: spec.ID, Servers: specs, FS: fs, DataDir: host, Peers: network.Host(host), Logger: slog.New(slog.DiscardHandler),
						Clients: []zk.Endpoint{{Network: network.Host(host), Address: host + ":2181"}},
					}
					_, err := zk.Restore(cfg, bytes.NewReader(saved.Bytes()))
					require.NoError(t, err)
					configs = append(configs, cfg)
					testwait.Sleep(time.Minute)
				}

				var servers []*zk.Server
				for _, cfg := range configs {
					s, err := zk.StartServer(ctx, cfg)
					require.NoError(t, err)
					servers = append(servers, s)
					if cfg.ID == 1 {
						continue
					}
					c, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{cfg.Clients[0].Address}, Network: network})
					require.NoError(t, err)
					require.NoError(t, c.Put(ctx, "/token", nil))
					require.Greater(t, c.LastZxid(), highest)
					highest = c.LastZxid()
					require.NoError(t, c.Close())
				}
				for _, s := range servers {
					require.NoError(t, s.Close())
				}
			}
			require.Less(t, highest, int64(1)<<53)
		})
	}
}

// A backup of an ensemble that can be reconfigured is restored as another one, at other addresses.
func TestRestoreElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for id := range int64(3) {
			f.start(id+1, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		var backup bytes.Buffer
		_, err := f.servers[1].WriteSnapshot(t.Context(), &backup)
		require.NoError(t, err)
		for _, s := range f.servers {
			require.NoError(t, s.Close())
		}
		g := newFlock(t, nil)
		for _, id := range []int64{4, 5, 6} {
			g.disks[id] = vfs.NewMem()
			_, err := datadir.Restore(servercfg.Config{ID: id, FS: g.disks[id], DataDir: "data", Servers: specs(4, 5, 6), ReconfigEnabled: true, Peers: g.memory.Host("x")}, bytes.NewReader(backup.Bytes()))
			require.NoError(t, err)
		}
		for _, id := range []int64{4, 5, 6} {
			g.start(id, false, specs(4, 5, 6)...)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		require.NoError(t, g.servers[4].Ready(ctx), "it believes in %v", g.servers[4].Membership())
	})
}

// An ensemble is made of what a standalone Apache ZooKeeper left (its zxids have epoch 0), writes go on until the
// first snapshot, then a server is given an empty disk: it gets all there is.
func TestEmptyServerAfterImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for id := range int64(3) {
			cfg := seedConfig(id+1, nil)
			cfg.DataDir = filepath.Join(dir, fmt.Sprintf("zk-%d", id+1))
			_, err := datadir.Import(cfg, apacheFixture, "")
			require.NoError(t, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{DataDir: dir, Server: zk.Config{ExtendedTypes: true, SnapCount: 50}})
		require.NoError(t, err)
		defer func() { require.NoError(t, e.Close()) }()
		c, err := e.Connect(ctx)
		require.NoError(t, err)
		_, err = c.Create(ctx, "/x", nil, zk.Persistent)
		require.NoError(t, err)
		for range 120 {
			_, err = c.Set(ctx, "/x", nil, zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		id := e.Leader()%3 + 1
		require.NoError(t, e.Stop(ctx, id))
		require.NoError(t, os.RemoveAll(filepath.Join(dir, fmt.Sprintf("zk-%d", id))))
		require.NoError(t, e.Restart(ctx, id))
		s := e.Server(id)
		there, err := zk.Connect(ctx, zk.ClientConfig{Servers: e.Addrs()[id-1 : id], Network: e.Network()})
		require.NoError(t, err)
		_, err = there.Exists(ctx, "/app")
		require.NoError(t, err)
		require.NoError(t, there.Close())
		time.Sleep(20 * time.Second)
		require.NoError(t, s.Err())
	})
}

// Somebody goes back to a backup: the data directory is emptied, the log on its disk of its own is forgotten.
func TestRestoreBesideAnOldLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		f := newFlock(t, func(c *servercfg.Config) {
			c.FS, c.DataDir, c.DataLogDir = vfs.OS, filepath.Join(dir, "data"), filepath.Join(dir, "txn")
			c.ReconfigEnabled = false
		})
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "txn"), 0o700))
		f.start(1, true, specs(1)...)
		f.ready(1)
		c := f.connect(1)
		_, err := c.Create(t.Context(), "/kept", nil, zk.Persistent)
		require.NoError(t, err)
		var backup bytes.Buffer
		_, err = f.servers[1].WriteSnapshot(t.Context(), &backup)
		require.NoError(t, err)
		_, err = c.Create(t.Context(), "/later", nil, zk.Persistent)
		require.NoError(t, err)
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		require.NoError(t, f.servers[1].Close())

		require.NoError(t, os.RemoveAll(filepath.Join(dir, "data")))
		cfg := servercfg.Config{ID: 1, Servers: specs(1), Peers: f.memory.Host("x")}
		f.edit(&cfg)
		_, err = datadir.Restore(cfg, &backup)
		require.ErrorContains(t, err, "there is a log", "what came after the backup would be back")
	})
}

// zkCli's setquota writes "count=0,bytes=0" into the log; Apache's tree counts by itself, in no transaction.
func TestImportedQuotaCounts(t *testing.T) {
	im, err := apache.Load(os.DirFS(apacheFixture+"/version-2"), os.DirFS(apacheFixture+"/version-2"))
	require.NoError(t, err)
	create := func(path, data string) {
		b := jute.AppendInt64(jute.AppendInt32(jute.AppendInt64(nil, 0), 0), im.Zxid+1)
		b = jute.AppendInt32(jute.AppendInt64(b, 1), int32(jute.OpCreate))
		b = jute.AppendBuffer(jute.AppendBuffer(b, []byte(path)), []byte(data))
		b = jute.AppendInt32(jute.AppendInt32(b, 1), 31)
		b = jute.AppendBuffer(jute.AppendBuffer(b, []byte("world")), []byte("anyone"))
		require.NoError(t, im.Apply(jute.AppendInt32(append(b, 0), -1)))
	}
	create("/q", "xx")
	create("/zookeeper/quota/q", "")
	create("/zookeeper/quota/q/zookeeper_limits", "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=3")
	create("/zookeeper/quota/q/zookeeper_stats", "count=0,bytes=0")
	create("/q/1", "xx")
	create("/q/2", "xx")
	tr, err := migrate.BuildTree(im, tree.Config{})
	require.NoError(t, err)
	n, _ := tr.Lookup("/zookeeper/quota/q/zookeeper_stats")
	require.Equal(t, "count=3,bytes=6", string(n.Data()))
}
