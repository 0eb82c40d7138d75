//go:build integration

package server_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// withProperties runs fn on two brokers that have the topic t, which broker 1 leads.
func withProperties(t *testing.T, properties map[string]string, fn func(*testing.T, *mqtest.Cluster, *mq.Client)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1, Broker: mq.Config{Properties: properties}})
		client := cluster.Connect()
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2}}}))
		fn(t, cluster, client)
	})
}

func TestWrongProperties(t *testing.T) {
	for key, says := range map[string]string{
		"no.such": "is not a key", "num.partitions": "has a field, NumPartitions", "log.roll.hours": "from files only",
		"num.io.threads": "not a whole number", "log.cleanup.policy": "compact and delete", "alter.config.policy.class.name": "Java class",
	} {
		require.ErrorContains(t, mq.Config{Properties: map[string]string{key: "x"}}.Validate(), says)
	}
}

func TestPropertiesHoldForTopics(t *testing.T) {
	withProperties(t, map[string]string{"log.cleanup.policy": "compact", "queued.max.requests": "7", "transaction.state.log.min.isr": "2"}, func(t *testing.T, _ *mqtest.Cluster, client *mq.Client) {
		p, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		require.ErrorIs(t, p.Transact(t.Context(), func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "t"}) }), mq.ErrInvalidRecord, "it has no key")
		configs, err := client.DescribeTopicConfigs(t.Context(), "__transaction_state")
		require.NoError(t, err)
		require.Contains(t, configs, mq.ConfigEntry{Name: "min.insync.replicas", Value: "2", Source: "DYNAMIC_TOPIC"})
		configs, err = client.DescribeBrokerConfigs(t.Context(), 1)
		require.NoError(t, err)
		require.Contains(t, configs, mq.ConfigEntry{Name: "queued.max.requests", Value: "7", Source: "STATIC_BROKER", ReadOnly: true})
	})
}

func TestMinISROfTheShareTopic(t *testing.T) {
	withProperties(t, map[string]string{"share.coordinator.state.topic.min.isr": "2"}, func(t *testing.T, _ *mqtest.Cluster, client *mq.Client) {
		q, err := client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
		require.NoError(t, err)
		require.NoError(t, q.Send(t.Context(), &mq.Message{}))
		for _, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			break
		}
		configs, err := client.DescribeTopicConfigs(t.Context(), "__share_group_state")
		require.NoError(t, err)
		require.Contains(t, configs, mq.ConfigEntry{Name: "min.insync.replicas", Value: "2", Source: "DYNAMIC_TOPIC"})
	})
}

func TestTopicsThatMayNotBeDeleted(t *testing.T) {
	withProperties(t, map[string]string{"delete.topic.enable": "false"}, func(t *testing.T, cluster *mqtest.Cluster, client *mq.Client) {
		require.ErrorIs(t, client.DeleteTopics(t.Context(), "t"), mq.ErrTopicDeletionDisabled)
		z, err := cluster.Ensemble().Connect(t.Context())
		require.NoError(t, err)
		defer z.Close()
		_, err = z.Create(t.Context(), "/admin/delete_topics/t", nil, zk.Persistent)
		require.NoError(t, err)
		cluster.Kill(1)
		require.EqualValues(t, 2, cluster.WaitLeader("t", 0, 1))
		marks, _, err := z.Children(t.Context(), "/admin/delete_topics")
		require.NoError(t, err)
		require.Empty(t, marks)
	})
}

func TestPropertiesOfBalancing(t *testing.T) {
	for enable, leader := range map[string]int32{"true": 1, "false": 2} {
		withProperties(t, map[string]string{"auto.leader.rebalance.enable": enable, "leader.imbalance.check.interval.seconds": "2"}, func(t *testing.T, cluster *mqtest.Cluster, _ *mq.Client) {
			cluster.Stop(1)
			cluster.Restart(1)
			testwait.Sleep(5 * time.Second)
			require.Equal(t, leader, cluster.Leader("t", 0))
		})
	}
}

func TestCleanerThatIsOff(t *testing.T) {
	for enable, keepsFirst := range map[string]bool{"true": false, "false": true} {
		properties := map[string]string{"log.cleaner.enable": enable, "log.cleanup.policy": "compact", "log.roll.ms": "1000"}
		withProperties(t, properties, func(t *testing.T, _ *mqtest.Cluster, client *mq.Client) {
			p, err := client.NewProducer(mq.ProducerConfig{})
			require.NoError(t, err)
			for range 4 {
				require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "t", Key: []byte("k"), Value: []byte("v")}))
				testwait.Sleep(6 * time.Second)
			}
			first, err := client.ListOffsets(t.Context(), "t", 0)
			require.NoError(t, err)
			require.Equal(t, keepsFirst, first[0].Offset == 0)
		})
	}
}

// startOutsider starts one more broker, on a new disk.
func startOutsider(ctx context.Context, cluster *mqtest.Cluster, id int32, chroot string, properties map[string]string) (*mq.Broker, error) {
	ensemble := cluster.Ensemble().ClientConfig()
	ensemble.Chroot = chroot
	return mq.StartBroker(ctx, mq.Config{BrokerID: id, Zookeeper: ensemble, Network: cluster.Network, Listeners: []mq.Listener{{Address: "other:0"}}, Properties: properties})
}

// A server.properties that was copied as it is harms nothing.
func TestBrokerInTheWrongPlace(t *testing.T) {
	withProperties(t, nil, func(t *testing.T, cluster *mqtest.Cluster, client *mq.Client) {
		before, err := client.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		_, err = startOutsider(t.Context(), cluster, 1, "", nil)
		require.ErrorContains(t, err, "broker 1 is registered already")
		after, err := client.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, before, after)

		z, err := cluster.Ensemble().Connect(t.Context())
		require.NoError(t, err)
		defer z.Close()
		require.NoError(t, z.EnsurePath(t.Context(), "/apache/brokers/ids"))
		_, err = z.Create(t.Context(), "/apache/brokers/ids/5", []byte(`{"version":4,"endpoints":["PLAINTEXT://a:9092"],"listener_security_protocol_map":{"PLAINTEXT":"PLAINTEXT"}}`), zk.Ephemeral)
		require.NoError(t, err)
		for range 2 {
			_, err = startOutsider(t.Context(), cluster, 1, "/apache", nil)
			require.ErrorContains(t, err, "a cluster of Apache Kafka")
		}
	})
}

// registerOldBroker registers broker 7 as the release e7f2238 does, in a session of its own.
func registerOldBroker(t *testing.T, cluster *mqtest.Cluster) *zk.Client {
	cfg := cluster.Ensemble().ClientConfig()
	cfg.SessionTimeout = time.Second // that of the brokers
	z, err := zk.Connect(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = z.Close() })
	incarnation := `{"version":1,"directories":[],"sparse":true,"comparisons":true,"aclJournals":true}`
	registration := `{"version":4,"endpoints":["PLAINTEXT://old:9092"],"listener_security_protocol_map":{"PLAINTEXT":"PLAINTEXT"}}`
	_, err = z.Multi(t.Context(),
		zk.CreateOp("/brokers/incarnations/7", []byte(incarnation), zk.Persistent),
		zk.CreateOp("/brokers/ids/7", []byte(registration), zk.Ephemeral))
	require.NoError(t, err)
	return z
}

func TestBrokerRefusesALiveBrokerThatIsTooOld(t *testing.T) {
	withProperties(t, nil, func(t *testing.T, cluster *mqtest.Cluster, _ *mq.Client) {
		z := registerOldBroker(t, cluster)
		_, err := startOutsider(t.Context(), cluster, 3, "", nil)
		require.ErrorContains(t, err, "broker 7 "+release.ErrTooOld.Error()+": "+release.Cure)
		require.NotContains(t, err.Error(), "unless it is dead")

		_, err = z.Exists(t.Context(), "/brokers/incarnations/3")
		require.ErrorIs(t, err, zk.ErrNoNode, "it has not begun to register")
	})
}

func TestBrokerWaitsOutADeadBrokerThatIsTooOld(t *testing.T) {
	withProperties(t, nil, func(t *testing.T, cluster *mqtest.Cluster, client *mq.Client) {
		registerOldBroker(t, cluster).Abandon()
		b, err := startOutsider(t.Context(), cluster, 3, "", nil)
		require.NoError(t, err)
		defer b.Close()

		info, err := client.Cluster(t.Context())
		require.NoError(t, err)
		require.False(t, slices.ContainsFunc(info.Brokers, func(b mq.BrokerInfo) bool { return b.ID == 7 }))
	})
}

func TestBrokersWithoutIDs(t *testing.T) {
	withProperties(t, nil, func(t *testing.T, cluster *mqtest.Cluster, _ *mq.Client) {
		for want := range int32(2) {
			b, err := startOutsider(t.Context(), cluster, -1, "", map[string]string{"reserved.broker.max.id": "50"})
			require.NoError(t, err)
			require.NoError(t, b.Close())
			require.Equal(t, 51+want, b.ID())
		}
		for _, c := range []struct {
			nodeID string
			want   int32
		}{{"53", 53}, {"-1", 54}} { // 53 is not generated a second time
			b, err := startOutsider(t.Context(), cluster, -1, "", map[string]string{"reserved.broker.max.id": "50", "node.id": c.nodeID})
			require.NoError(t, err)
			require.NoError(t, b.Close())
			require.Equal(t, c.want, b.ID())
		}
		_, err := startOutsider(t.Context(), cluster, -1, "", map[string]string{"broker.id.generation.enable": "false"})
		require.ErrorContains(t, err, "broker.id is not set")
	})
}

func TestEnsembleThatDoesNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		_, err := mq.StartBroker(t.Context(), mq.Config{
			Network: network, Zookeeper: zk.ClientConfig{Servers: []string{"zk:2181"}, Network: network},
			Properties: map[string]string{"zookeeper.connection.timeout.ms": "18000"},
		})
		require.ErrorContains(t, err, "[zk:2181] does not respond within zookeeper.connection.timeout.ms, 18s")
	})
}

func TestConnectionsOfOneHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{Properties: map[string]string{
			"max.connections.per.ip": "2", "max.connections.per.ip.overrides": "127.0.0.2:3, 127.0.0.3:0",
		}}})
		for host, want := range map[string]int{"127.0.0.2": 3, "127.0.0.3": 0, "127.0.0.4": 2} {
			open := 0
			for range 4 {
				conn, err := cluster.Network.Host(host).DialContext(t.Context(), "tcp", cluster.Addrs()[0])
				require.NoError(t, err)
				defer conn.Close()
				_ = conn.SetDeadline(time.Now().Add(time.Second)) // the broker waits a moment for a request to refuse
				if _, err := conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
					open++
				}
			}
			require.Equal(t, want, open, host)
		}
	})
}

func TestLimitOfDecompressedRecords(t *testing.T) {
	withProperties(t, map[string]string{"max.decompressed.message.bytes": "1000"}, func(t *testing.T, _ *mqtest.Cluster, client *mq.Client) {
		send := func(compression mq.Compression, sizes ...int) error {
			p, err := client.NewProducer(mq.ProducerConfig{Compression: compression})
			require.NoError(t, err)
			var records []*mq.Record
			for _, n := range sizes {
				records = append(records, &mq.Record{Topic: "t", Value: make([]byte, n)})
			}
			return p.SendSync(t.Context(), records...)
		}
		const framing = 7 // attributes, deltas and lengths
		require.NoError(t, send(mq.CompressionGzip, 1000-framing, 900, 900), "the limit is for each record")
		require.ErrorIs(t, send(mq.CompressionGzip, 1001-framing), mq.ErrInvalidRecord)
		require.NoError(t, send(mq.CompressionNone, 5000))
		require.NoError(t, client.AlterTopicConfigs(t.Context(), "t", mq.ConfigChange{Name: "max.decompressed.message.bytes", Value: "6000"}))
		synctest.Wait() // the leader may be another broker than the one that was asked
		require.NoError(t, send(mq.CompressionZstd, 5000))
	})
}
