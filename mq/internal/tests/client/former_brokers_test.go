//go:build integration

package client_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

const onlySeed = "mq-1:9092"

// formerDials counts a client's dials to other addresses than its seed.
type formerDials struct {
	mq.Network
	count atomic.Int32
}

func (n *formerDials) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if address != onlySeed {
		n.count.Add(1)
	}
	return n.Network.DialContext(ctx, network, address)
}

// shrunkStage is a cluster whose brokers 2 and 3 have stopped, and a client that has seen them run and stop.
type shrunkStage struct {
	network *zk.MemoryNetwork
	cluster *mq.Cluster
	client  *mq.Client
	dials   *formerDials
}

func shrinkToSeed(ctx context.Context, t *testing.T) shrunkStage {
	s := shrunkStage{network: zk.NewMemoryNetwork()}
	s.cluster = harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3, Servers: 1, Network: s.network})
	s.dials = &formerDials{Network: s.network.Host("service")}
	s.client = harness.Must(mq.Connect(ctx, mq.ClientConfig{Seeds: []string{onlySeed}, Network: s.dials, MetadataMaxAge: 10 * time.Second}))
	t.Cleanup(func() { _ = s.client.Close() })
	require.NoError(t, s.client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1}))

	require.NoError(t, s.cluster.Stop(ctx, 2))
	require.NoError(t, s.cluster.Stop(ctx, 3))
	testwait.Sleep(time.Minute)
	return s
}

// startOtherCluster starts a cluster at the address of broker 2.
func (s shrunkStage) startOtherCluster(t *testing.T) *mqtest.Cluster {
	listen := func(int32) []mq.Listener { return []mq.Listener{{Network: s.network, Address: "mq-2:9092"}} }
	return mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: listen})
}

func TestClientFindsBrokersThatReturnedUnnoticed(t *testing.T) {
	for _, silently := range []bool{false, true} {
		t.Run(fmt.Sprint(silently), func(t *testing.T) {
			harness.InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
				s := shrinkToSeed(ctx, t)
				s.dials.count.Store(0)
				testwait.Sleep(time.Minute)
				require.Zero(t, s.dials.count.Load(), "no former broker is dialed while a listed one responds")

				s.network.Partition("service", "mq-1")
				require.NoError(t, s.cluster.Restart(ctx, 2))
				require.NoError(t, s.cluster.Restart(ctx, 3))
				require.NoError(t, s.cluster.Settle(ctx))
				require.NoError(t, s.cluster.Stop(ctx, 1))
				if !silently {
					s.network.Heal()
				}

				producer := harness.Must(s.client.NewProducer(mq.ProducerConfig{}))
				require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "t"}))
			})
		})
	}
}

func TestClientAvoidsAnotherClusterAtAFormerAddress(t *testing.T) {
	harness.InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		s := shrinkToSeed(ctx, t)
		other := s.startOtherCluster(t)
		handshakes := other.Inject(kmsg.ApiVersions, mqtest.Fault{})
		requests := other.Inject(mqtest.AnyRequest, mqtest.Fault{Optional: true, When: func(r *mqtest.Request) bool {
			return r.Body.Key() != kmsg.ApiVersions.Int16()
		}})
		require.NoError(t, s.cluster.Stop(ctx, 1))

		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		require.ErrorIs(t, s.client.CreateTopic(limited, mq.TopicSpec{Name: "stray"}), context.DeadlineExceeded)
		require.NotZero(t, handshakes.Hits())
		require.Zero(t, requests.Hits(), "not even a login")

		require.NoError(t, s.cluster.Restart(ctx, 3))
		require.Equal(t, "t", harness.Must(s.client.DescribeTopic(ctx, "t")).Name)
	})
}

// The broker crashes at any moment between the search that finds it and the next refresh.
func TestClientAvoidsAnotherClusterAfterABriefReturn(t *testing.T) {
	for uptime := time.Duration(0); uptime < 4*time.Second; uptime += 500 * time.Millisecond {
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			s := shrinkToSeed(ctx, t)
			require.NoError(t, s.cluster.Stop(ctx, 1))
			testwait.Sleep(2 * time.Minute)
			require.NoError(t, s.cluster.Restart(ctx, 2))
			testwait.Sleep(uptime)
			require.NoError(t, s.cluster.Kill(2))

			s.startOtherCluster(t)
			limited, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			require.ErrorIs(t, s.client.CreateTopic(limited, mq.TopicSpec{Name: "stray"}), context.DeadlineExceeded)
		})
	}
}

// A client may look for a coordinator long before its next refresh.
func TestClientReachesANewCoordinatorAtAFormerAddress(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		listen := func(id int32) []mq.Listener { // broker 4 gets the address of broker 3
			return []mq.Listener{{Network: network, Address: fmt.Sprint("mq:909", min(id, 3))}}
		}
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3, Servers: 1, Network: network, Listen: listen})
		client := harness.Must(mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"mq:9091"}, Network: network.Host("service")}))
		defer client.Close()
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
		require.NoError(t, client.DeleteTopics(ctx, "t"))
		require.NoError(t, cluster.Stop(ctx, 3))
		testwait.Sleep(6 * time.Minute)
		harness.Must(cluster.AddBroker(ctx))
		require.NoError(t, cluster.Settle(ctx))

		limited, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		for i := range 10 {
			group, err := client.DescribeGroup(limited, fmt.Sprint("g", i))
			require.NoError(t, err)
			require.Equal(t, "Dead", group.State)
		}
	})
}

// Such a broker lists only itself, so a client that believed it would never ask the others again.
func TestClientAvoidsAFormerBrokerThatIsCutOff(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		s := shrinkToSeed(ctx, t)
		s.network.Partition("service", "mq-3")
		require.NoError(t, s.cluster.Restart(ctx, 3))
		require.NoError(t, s.cluster.Stop(ctx, 1))
		testwait.Sleep(5 * time.Second)
		s.network.Partition("mq-3", "zk-1")
		s.network.Partition("mq-3", "mq-1")
		testwait.Sleep(time.Minute)

		s.network.Join("service", "mq-3")
		testwait.Sleep(time.Minute)
		require.NoError(t, s.cluster.Restart(ctx, 1))
		require.NoError(t, s.client.CreateTopic(ctx, mq.TopicSpec{Name: "later", Partitions: 1}))
	})
}
