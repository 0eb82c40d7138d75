//go:build integration && unix

package server_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// starters start and stop each kind of server on a directory. The keys end in a name that the server keeps there.
var starters = map[string]func(ctx context.Context, dir string, log *slog.Logger) error{
	"cluster/mq-1": func(ctx context.Context, dir string, log *slog.Logger) error {
		return closed(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir, Logger: log}))
	},
	"node/zk-1": func(ctx context.Context, dir string, log *slog.Logger) error {
		return closed(mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"a"}, Network: zk.NewMemoryNetwork(), DataDir: dir, Logger: log}))
	},
	"ensemble/zk-2": func(ctx context.Context, dir string, log *slog.Logger) error {
		return closed(zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 3, DataDir: dir, Logger: log}))
	},
	"server/log": func(ctx context.Context, dir string, log *slog.Logger) error {
		servers := []zk.ServerSpec{{ID: 1, Peer: "localhost:1"}}
		return closed(zk.StartServer(ctx, zk.Config{ID: 1, Servers: servers, Peers: zk.NewMemoryNetwork(), Bootstrap: true, DataDir: dir, Logger: log}))
	},
	"wal/LOCK": func(_ context.Context, dir string, log *slog.Logger) error {
		return closed(wal.Open(dir, wal.Config{Logger: log}))
	},
}

func TestWorldWritableRoot(t *testing.T) {
	for name, start := range starters {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				root := filepath.Join(t.TempDir(), "Application Support")
				require.NoError(t, os.Mkdir(root, 0o700))
				chmod := "chmod o-w '" + root + "'"
				var log testlog.Buffer
				for range 2 { // the second time, the directories below are open too
					dirs, _ := walk(vfs.OS, root)
					for _, dir := range dirs {
						require.NoError(t, os.Chmod(dir, 0o777))
					}
					require.NoError(t, start(t.Context(), root, log.Logger()))
					require.Contains(t, log.String(), chmod)
					require.Equal(t, 1, strings.Count(log.Take(), "every user"))
				}
				info, err := os.Stat(root)
				require.NoError(t, err)
				require.EqualValues(t, 0o777, info.Mode().Perm())

				require.NoError(t, os.Symlink("elsewhere", filepath.Join(root, "not-ours")))
				require.NoError(t, start(t.Context(), root, log.Logger()))

				own := filepath.Join(root, filepath.Base(name))
				if os.Geteuid() == 0 {
					require.NoError(t, os.Chown(own, 1, 1))
					require.ErrorContains(t, start(t.Context(), root, log.Logger()), "chown -R 0 '"+own+"'")
				}
				moved := filepath.Join(t.TempDir(), "moved")
				require.NoError(t, os.Rename(own, moved))
				require.NoError(t, os.Symlink(moved, own))
				err = start(t.Context(), root, log.Logger())
				require.ErrorContains(t, err, own+" is a link")
				require.ErrorContains(t, err, chmod)
			})
		})
	}
}

// A node takes the directory "united" for the result of an interrupted merge, and puts it in its server's place.
func TestLinkAsAMergedServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := t.TempDir()
		require.NoError(t, os.Chmod(root, 0o777))
		require.NoError(t, os.Symlink(t.TempDir(), filepath.Join(root, "united")))
		require.ErrorContains(t, starters["node/zk-1"](t.Context(), root, slog.New(slog.DiscardHandler)), "united is a link")
	})
}

func TestLitterKeepsItsOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root gives files away")
	}
	root := t.TempDir()
	require.NoError(t, os.Chown(root, 1, 1))
	owners := map[string]uint32{"mq-1": 1, "lost+found": 0, "lost+found/#12": 0}
	for name := range owners {
		require.NoError(t, os.MkdirAll(filepath.Join(root, name), 0o700))
	}

	require.NoError(t, owner.Keep(vfs.OS, root)())
	for name, want := range owners {
		info, err := os.Stat(filepath.Join(root, name))
		require.NoError(t, err)
		require.Equal(t, want, info.Sys().(*syscall.Stat_t).Uid, name)
	}
}
