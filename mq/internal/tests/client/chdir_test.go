//go:build integration

package client_test

import (
	"context"
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/jaas"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// inOwnDirectory runs a test in a bubble and a new working directory. leave changes to another one, which must stay
// empty.
func inOwnDirectory(t *testing.T, test func(ctx context.Context, t *testing.T, home string, leave func())) {
	home, elsewhere := t.TempDir(), t.TempDir()
	t.Chdir(home)
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		test(ctx, t, home, func() { require.NoError(t, os.Chdir(elsewhere)) })
	})
	strays, err := os.ReadDir(elsewhere)
	require.NoError(t, err)
	require.Empty(t, strays)
}

func TestChdirAfterOpen(t *testing.T) {
	inOwnDirectory(t, func(ctx context.Context, t *testing.T, home string, leave func()) {
		client, _ := harness.OpenBus(ctx, t, "file:data")
		leave()
		harness.JobQueueWith(ctx, t, client, "mail", "a")
		require.NoError(t, client.Shutdown(ctx))

		client, _ = harness.OpenBus(ctx, t, "file:"+filepath.Join(home, "data"))
		require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, client, "mail"))
	})
}

func TestChdirBeforeARestart(t *testing.T) {
	inOwnDirectory(t, func(ctx context.Context, t *testing.T, _ string, leave func()) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: struct{ vfs.FS }{vfs.OS}}
		cfg.Broker.ExtraDataDirs = []string{"second"}
		cluster := harness.StartCluster(ctx, t, cfg)
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: "znodes", Server: zk.Config{DataLogDir: "log"}})
		require.NoError(t, err)
		defer ensemble.Close()

		leave()
		require.NoError(t, cluster.Stop(ctx, 1))
		require.NoError(t, cluster.Restart(ctx, 1))
		require.NoError(t, ensemble.Stop(ctx, 1))
		require.NoError(t, ensemble.Restart(ctx, 1))
	})
}

func TestChdirAfterStartNode(t *testing.T) {
	inOwnDirectory(t, func(ctx context.Context, t *testing.T, _ string, leave func()) {
		node, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"a"}, DataDir: "data", Network: zk.NewMemoryNetwork().Host("a")})
		require.NoError(t, err)
		defer node.Close()
		client, err := node.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()

		leave()
		harness.JobQueueWith(ctx, t, client, "mail", "a")
		require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, client, "mail"))
	})
}

func TestChdirAfterALogIsOpened(t *testing.T) {
	inOwnDirectory(t, func(_ context.Context, t *testing.T, _ string, leave func()) {
		log, err := wal.Open("log", wal.Config{})
		require.NoError(t, err)
		leave()
		require.NoError(t, log.Reset(7))
		require.NoError(t, log.Close())
	})
}

func TestChdirBeforeFilesAreReadAgain(t *testing.T) {
	inOwnDirectory(t, func(_ context.Context, t *testing.T, home string, leave func()) {
		authority := testcert.New(home)
		authority.Issue("a")
		ofKafka, err := mq.TLSStores{KeyStore: "a.pem", TrustStore: "ca.pem"}.Load()
		require.NoError(t, err)
		ofZookeeper, err := tlskeys.Keys{"keyStore.location": "a.pem", "trustStore.location": "ca.pem"}.Client()
		require.NoError(t, err)
		require.NoError(t, os.WriteFile("password", []byte("new"), 0o600))
		passwordOf := jaas.Follow("password", map[string]string{"ann": "old"}, func(path string) (map[string]string, error) {
			text, err := os.ReadFile(path)
			return map[string]string{"ann": string(text)}, err
		}, nil)

		leave()
		authority.NotAfter = time.Date(2050, 1, 1, 0, 0, 0, 0, time.UTC)
		authority.Issue("a")
		testwait.Sleep(time.Minute)
		for _, config := range []*tls.Config{ofKafka, ofZookeeper} {
			end, _ := tlsrenew.Expiry(config)
			require.Equal(t, authority.NotAfter, end)
		}
		password, _ := passwordOf("ann")
		require.Equal(t, "new", password)
	})
}
