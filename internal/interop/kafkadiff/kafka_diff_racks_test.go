package kafkadiff

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// TestKafkaDiffRacks has two brokers in two racks on either side. It compares how the leader refers consumers, how the follower serves them and
// names the leader. Then our consumer and franz-go's read from the follower on both sides.
func TestKafkaDiffRacks(t *testing.T) {
	if testing.Short() {
		t.Skip("starts two JVMs")
	}
	release := kafkaReleases[0]
	d := newKafkaDiff(t, startBrokersInRacks(t))
	j := d.judge(t, release, harness.StartKraftKafkasWith(t, release, 2, harness.KraftOptions{Newest: true, Racks: true}), nil)
	create := kafkaCreate("§a", -1, -1)
	create.Topics[0].ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{1, 2}}}
	steps := stepsNear(j.versions, 4, 0, create)
	for version := int16(11); version <= j.versions[int16(kmsg.Fetch)][1]; version++ {
		to := func(broker int32, req kmsg.Request) {
			steps = append(steps, stepsNear(j.versions, version, int(broker), req)...)
			steps[len(steps)-1].broker = broker
		}
		to(1, kafkaProduce(-1, "§a", 0, kafkaBatch{records: 1}.bytes()))
		to(2, kafkaProduce(-1, "§a", 0, kafkaBatch{records: 1}.bytes()))
		for i, rack := range []string{"", "rack1", "elsewhere", "rack2", "rack2"} { // the last at the follower
			to(1+int32(i/4), kafkaFetch("§a", 0, int64(version-11), func(r *kmsg.FetchRequest, _ *kmsg.FetchRequestTopicPartition) {
				r.Rack, r.MinBytes, r.MaxWaitMillis, r.IsolationLevel = rack, 1, 10_000, int8(version%2)
			}))
		}
	}
	d.checkOne(t, 0, kafkaSequence{"racks", j, steps})
	t.Run("ours", func(t *testing.T) { readInRack(t, d.ours) })
	t.Run("apache", func(t *testing.T) { readInRack(t, j.side) })
}

func startBrokersInRacks(t *testing.T) *harness.KafkaSide {
	ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{Servers: 1})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	side := &harness.KafkaSide{}
	for id := int32(1); id <= 2; id++ {
		b, err := mq.StartBroker(harness.Context(t), mq.Config{
			BrokerID: id, Rack: fmt.Sprint("rack", id), Zookeeper: ens.ClientConfig(), ZookeeperSessionTimeout: harness.KafkaSession(1),
			Network: &harness.TCPNetwork{}, Listeners: []mq.Listener{{Address: "127.0.0.1:0"}},
		})
		require.NoError(t, err)
		t.Cleanup(func() { b.Close() })
		side.Addrs = append(side.Addrs, b.Addr())
	}
	return side
}

// rackMeter counts the bytes that clients read from one address.
type rackMeter struct {
	harness.TCPNetwork
	addr string
	read atomic.Int64
}

func (m *rackMeter) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := m.TCPNetwork.DialContext(ctx, network, addr)
	if err != nil || addr != m.addr {
		return c, err
	}
	return rackConn{c, m}, nil
}

type rackConn struct {
	net.Conn
	meter *rackMeter
}

func (c rackConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.meter.read.Add(int64(n))
	return n, err
}

func readInRack(t *testing.T, side *harness.KafkaSide) {
	ctx, follower := harness.Context(t), &rackMeter{addr: side.Addrs[1]}
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: side.Addrs[:1], Network: follower})
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "near", Assignment: [][]int32{{1, 2}}}))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	value := []byte(strings.Repeat("v", 200_000))
	require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "near", Value: value}))

	consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"near"}, Rack: "rack2"})
	require.NoError(t, err)
	for r, err := range consumer.Records(ctx) {
		require.NoError(t, err)
		require.Equal(t, value, r.Value)
		break
	}
	require.Greater(t, follower.read.Swap(0), int64(len(value)), "our consumer")

	franz, err := kgo.NewClient(kgo.SeedBrokers(side.Addrs[0]), kgo.Dialer(follower.DialContext), kgo.Rack("rack2"), kgo.ConsumeTopics("near"))
	require.NoError(t, err)
	defer franz.Close()
	require.Equal(t, 1, franz.PollFetches(ctx).NumRecords())
	require.Greater(t, follower.read.Load(), int64(len(value)), "franz-go")
}
