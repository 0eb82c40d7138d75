//go:build integration

package server_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// An open cluster is secured one broker at a time, by the steps of mq/docs/operations/logins.md, and replicates to
// all three after each restart.
func TestSecuringARunningCluster(t *testing.T) {
	ca := testcert.New(t.TempDir())
	secure := harness.LoadTLS(t, mq.TLSStores{KeyStore: ca.Issue("broker", harness.SecuredHosts...), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert})
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ensemble.Close()
		var brokers [3]*mq.Broker
		disks := [3]vfs.FS{vfs.NewMem(), vfs.NewMem(), vfs.NewMem()}
		start := func(i, step int) {
			open, closed := mq.Listener{Address: harness.SecuredHosts[i] + ":9092"}, mq.Listener{Address: harness.SecuredHosts[i] + ":9093", TLS: secure}
			cfg := mq.Config{BrokerID: int32(i), FS: disks[i], Network: ensemble.Network(), Zookeeper: ensemble.ClientConfig(), ZookeeperSetACL: true, MinInsyncReplicas: 3}
			cfg.Zookeeper.Auth = []zk.Auth{zk.DigestAuth("kafka", "k")}
			cfg.Listeners = [][]mq.Listener{{open}, {open, closed}, {closed, open}, {closed}}[step]
			if step == 3 {
				cfg.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:CN=broker,O=Example"}}
			}
			brokers[i], err = mq.StartBroker(ctx, cfg)
			require.NoError(t, err)
		}
		for i := range brokers {
			start(i, 0)
			defer func() { _ = brokers[i].Close() }()
		}
		synctest.Wait() // the controller has seen all three
		cfg := mq.ClientConfig{Seeds: []string{"mq-1:9092"}, Network: ensemble.Network()}
		var client *mq.Client
		for step := 1; step <= 3; step++ {
			client, err = mq.Connect(ctx, cfg)
			require.NoError(t, err)
			defer client.Close()
			p, err := client.NewProducer(mq.ProducerConfig{})
			require.NoError(t, err)
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: fmt.Sprint(step), Replicas: 3}))
			for i := range brokers {
				require.NoError(t, brokers[i].Shutdown(ctx))
				start(i, step)
				r := &mq.Record{Topic: "1"}
				require.NoError(t, p.SendSync(ctx, r))
				require.EqualValues(t, 3*(step-1)+i, r.Offset)
			}
			cfg.Seeds, cfg.TLS = []string{"mq-1:9093"}, secure
		}

		require.NoError(t, client.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "ann"}, "a"))
		stranger, err := ensemble.Connect(ctx)
		require.NoError(t, err)
		defer stranger.Close()
		_, _, err = stranger.Get(ctx, "/config/users/ann")
		require.ErrorIs(t, err, zk.ErrNoAuth)
		for _, path := range []string{"/config/users/eve", "/kafka-acl/Topic/*", "/kafka-acl-extended/prefixed/Topic/a"} {
			_, err = stranger.Create(ctx, path, nil, zk.Persistent)
			require.ErrorIs(t, err, zk.ErrNoAuth, path)
		}
	})
}

// A resource takes ACLs up to a limit, and a broker starts on more of them than ZooKeeper sends in one answer.
func TestManyACLs(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Server: zk.Config{OutputBytesMax: 2 << 20}})
		require.NoError(t, err)
		defer ensemble.Close()
		c := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Ensemble: ensemble, Broker: mq.Config{Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}}})
		client, err := c.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		create := func(topic int, op mq.ACLOperation) error {
			acls := make([]mq.ACL, 400)
			for i := range acls {
				acls[i] = mq.ACL{Principal: fmt.Sprintf("User:%01000d", i), Operation: op, Resource: mq.ACLTopic, Name: fmt.Sprint(topic)}
			}
			return client.CreateACLs(ctx, acls...)
		}
		for topic := range 6 {
			require.NoError(t, create(topic, mq.ACLRead))
		}
		require.ErrorIs(t, create(0, mq.ACLWrite), mq.ErrPolicyViolation)
		require.NoError(t, c.Stop(ctx, 1))
		require.NoError(t, c.Restart(ctx, 1))
		found, err := client.DescribeACLs(ctx, mq.ACLFilter{})
		require.NoError(t, err)
		require.Equal(t, 2400, len(found))
	})
}
