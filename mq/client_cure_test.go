package mq

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

func TestOpenSaysWhatItWaitsFor(t *testing.T) {
	for address, cure := range map[string]string{
		"kafka://mq-1:9092?tls=true": "may have no TLS",
		"kafka://mq-1:9093":          "a login",
		"kafka://u:secret@mq-1:9094": "tls=true",
		"kafka://mq-1:9095":          `cure="check that the brokers run`,
	} {
		log := testlog.Default(t)
		inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			secure, err := TLSStores{KeyStore: testcert.New(t.TempDir()).Issue("broker", "mq-1")}.Load()
			require.NoError(t, err)
			network := zk.NewMemoryNetwork()
			cluster, err := StartCluster(ctx, ClusterConfig{
				Brokers: 1, Servers: 1, Network: network, Logger: slog.New(slog.DiscardHandler),
				Listen: func(int32) []Listener {
					return []Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9093", SASL: &SASLConfig{}}, {Address: "mq-1:9094", TLS: secure}}
				},
			})
			require.NoError(t, err)
			defer cluster.Close()

			ctx, cancel := context.WithTimeout(ctx, 70*time.Second)
			defer cancel()
			_, err = OpenWith(ctx, address, ClientConfig{Network: network, RetryBackoffMax: 4 * time.Second})
			require.Error(t, err)
			require.Equal(t, 2, log.Count(cure), "%s: %s", address, log)
			require.Equal(t, 2, log.Count("\n"), log.String())
			require.NotContains(t, log.String(), "secret")
		})
	}
}

func TestStartsSayWhatTheyWaitFor(t *testing.T) {
	log := testlog.Default(t)
	inBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		_, err := StartNode(ctx, NodeConfig{ID: 1, Hosts: []string{"a", "b", "c"}, Network: zk.NewMemoryNetwork()})
		require.Error(t, err)
		require.Equal(t, 1, log.Count("\n"), log.String())
		require.Regexp(t, `not heard of yet: server 2 \(b:2888.*c:2888.*must run`, log.Take())
	})

	inBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		_, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{"a:2181"}, Network: zk.NewMemoryNetwork()})
		require.Error(t, err)
		require.Equal(t, 1, log.Count("\n"), log.String())
		require.Regexp(t, `waiting for a server.*a:2181.*refused.*cure=`, log.Take())
	})
}

func TestHealthyProgramIsSilentOnASlowDisk(t *testing.T) {
	log := testlog.Default(t)
	for _, size := range []int{1, 3} {
		inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
				if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
					<-time.After(30 * time.Millisecond)
				}
				return nil
			})

			for range 2 {
				cluster, err := StartCluster(ctx, ClusterConfig{Brokers: size, Servers: size, DataDir: "/bus", FS: disk})
				require.NoError(t, err)
				defer cluster.Close()
				client, err := cluster.Connect(ctx)
				require.NoError(t, err)

				jobQueueWith(ctx, t, client, "mail", "a")
				require.Equal(t, []string{"a"}, takeJobs(ctx, t, client, "mail"))
				testwait.Sleep(10 * time.Second)
				require.NoError(t, client.Shutdown(ctx))
				require.NoError(t, cluster.Shutdown(ctx))
			}
			require.Empty(t, log.String())
		})
	}
}
