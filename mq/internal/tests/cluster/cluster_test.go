//go:build integration

package cluster

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/zk"
)

func testLogger() *slog.Logger {
	if os.Getenv("MQ_TEST_LOG") == "" {
		return nil
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func TestClusterStarts(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	began := time.Now()
	c, err := localcluster.Start(ctx, localcluster.Config{Logger: testLogger()})
	require.NoError(t, err)
	t.Logf("started in %v", time.Since(began))
	require.Equal(t, []string{"mq-1:9092", "mq-2:9092", "mq-3:9092"}, c.Addrs())
	require.Contains(t, c.IDs(), c.Controller())
	require.NoError(t, c.Shutdown(ctx))
	require.NoError(t, c.Close())
}

// Brokers show the credentials of Zookeeper on an ensemble that wants them.
func TestClusterBySASL(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Server: zk.Config{SASLUsers: map[string]string{"kafka": "secret"}, RequireAuth: []string{"sasl"}}})
	require.NoError(t, err)
	c, err := localcluster.Start(ctx, localcluster.Config{
		Brokers: 1, Ensemble: ens, Zookeeper: zk.ClientConfig{SASL: &zk.SASLLogin{User: "kafka", Password: "secret"}}, Logger: testLogger(),
	})
	require.NoError(t, err)
	require.NoError(t, c.Close())
	require.NoError(t, ens.Close())
}

// With ACLs nobody but brokers changes what they have written, and configurations of brokers are not read either.
func TestZnodesHaveACLs(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Server: zk.Config{SASLUsers: map[string]string{"kafka": "secret"}}})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, ens.Close()) })
		c := startTestCluster(ctx, t, localcluster.Config{
			Brokers: 1, Ensemble: ens, Zookeeper: zk.ClientConfig{SASL: &zk.SASLLogin{User: "kafka", Password: "secret"}}, Broker: brokercfg.Config{ZookeeperSetACL: true},
		})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("gone", 1, 1, nil)
		r.deleteTopic(1, "gone")
		r.create("t", 1, 1, nil)
		r.committed("g")
		require.Zero(t, r.do(1, kmsg.NewPtrInitProducerIDRequest()).(*kmsg.InitProducerIDResponse).ErrorCode)
		alter := kmsg.NewPtrIncrementalAlterConfigsRequest()
		alter.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1",
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "log.retention.ms", Value: new("1000000")}},
		}}
		require.Zero(t, r.do(1, alter).(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)

		otherClient, err := ens.Connect(ctx)
		require.NoError(t, err)
		defer otherClient.Close()
		_, _, err = otherClient.Get(ctx, "/config/brokers/1")
		require.ErrorIs(t, err, zk.ErrNoAuth)
		seen := 0
		var walk func(path string)
		walk = func(path string) {
			children, _, err := otherClient.Children(ctx, path)
			if path == "/config/brokers" || path == "/config/users" {
				require.ErrorIs(t, err, zk.ErrNoAuth)
				return
			}
			require.NoError(t, err, path)
			for _, name := range children {
				child := strings.TrimSuffix(path, "/") + "/" + name
				if child == "/zookeeper" {
					continue
				}
				_, err := otherClient.Set(ctx, child, nil, zk.AnyVersion)
				require.ErrorIs(t, err, zk.ErrNoAuth, child)
				seen++
				walk(child)
			}
		}
		walk("/")
		require.Greater(t, seen, 20)
	})
}
