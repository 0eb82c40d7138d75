//go:build integration

package open_test

import (
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// filesOf returns the contents of the files below dir.
func filesOf(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			files[path] = ""
			return err
		}
		data, err := os.ReadFile(path)
		files[path] = string(data)
		return err
	}))
	return files
}

// withZnodes runs fn with a session of zk.Open on dir.
func withZnodes(ctx context.Context, t *testing.T, dir string, fn func(session *zk.Client)) {
	ensemble, err := zk.Open(ctx, "file:"+dir)
	require.NoError(t, err)
	fn(harness.Must(ensemble.Connect(ctx)))
	require.NoError(t, ensemble.Shutdown(ctx))
}

func closeUnlessFailed[T io.Closer](started T, err error) error {
	if err != nil {
		return err
	}
	return started.Close()
}

func TestStartRefusesZnodesThatItWouldHide(t *testing.T) {
	node := func(dir string) mq.NodeConfig {
		return mq.NodeConfig{ID: 1, Hosts: []string{"a"}, DataDir: dir, Network: zk.NewMemoryNetwork()}
	}
	for name, start := range map[string]func(ctx context.Context, dir string) error{
		"file:": func(ctx context.Context, dir string) error { return closeUnlessFailed(mq.Open(ctx, "file:"+dir)) },
		"node:": func(ctx context.Context, dir string) error {
			return closeUnlessFailed(mq.OpenWith(ctx, "node:"+dir+"?network=custom", mq.ClientConfig{Network: zk.NewMemoryNetwork()}))
		},
		"StartCluster": func(ctx context.Context, dir string) error {
			return closeUnlessFailed(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir}))
		},
		"StartCluster with Broker.DataDir": func(ctx context.Context, dir string) error {
			return closeUnlessFailed(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{DataDir: dir}}))
		},
		"StartNode": func(ctx context.Context, dir string) error { return closeUnlessFailed(mq.StartNode(ctx, node(dir))) },
		"Validate":  func(_ context.Context, dir string) error { return node(dir).Validate() },
	} {
		t.Run(name, func(t *testing.T) {
			harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
				dir := t.TempDir()
				withZnodes(ctx, t, dir, func(session *zk.Client) {
					require.NoError(t, session.Put(ctx, "/application/colour", nil))
					require.NoError(t, session.Put(ctx, "/applications", nil))
				})
				before := filesOf(t, dir)
				err := start(ctx, dir)
				require.ErrorContains(t, err, "such as /applications")
				require.ErrorContains(t, err, "move the znodes below /application")
				require.Equal(t, before, filesOf(t, dir))

				withZnodes(ctx, t, dir, func(session *zk.Client) { require.NoError(t, session.Delete(ctx, "/applications", zk.AnyVersion)) })
				require.NoError(t, start(ctx, dir))
				require.NoError(t, start(ctx, dir), "the brokers' own znodes are no reason")
			})
		})
	}
}

// A program that starts the ensemble itself still has its znodes through that ensemble.
func TestStartClusterAcceptsTheZnodesOfAGivenEnsemble(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		dir := t.TempDir()
		withZnodes(ctx, t, dir, func(session *zk.Client) { require.NoError(t, session.Put(ctx, "/colour", nil)) })
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: dir})
		require.NoError(t, err)
		defer ensemble.Close()
		require.NoError(t, closeUnlessFailed(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Ensemble: ensemble, DataDir: dir})))
	})
}

// A node writes these znodes before its broker has a directory, so a first start may end with nothing else.
func TestNodeStartsAfterAnInterruptedFirstStart(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		dir := t.TempDir()
		cfg := mq.NodeConfig{ID: 1, Hosts: []string{"a"}, DataDir: dir, Network: zk.NewMemoryNetwork()}
		put := func(path string, data []byte) {
			withZnodes(ctx, t, dir, func(session *zk.Client) { require.NoError(t, session.Put(ctx, path, data)) })
		}

		put("/cluster", nil)
		require.NoError(t, cfg.Validate())
		put("/cluster/nodes", []byte("a program's own list"))
		require.ErrorContains(t, cfg.Validate(), "such as /cluster/nodes")
		put("/cluster/nodes", []byte("1"))
		require.NoError(t, closeUnlessFailed(mq.StartNode(ctx, cfg)))
	})
}
