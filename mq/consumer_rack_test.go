package mq

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

// meteredNetwork counts the bytes that a client reads from one address, and can block that address.
type meteredNetwork struct {
	Network
	addr string
	read atomic.Int64
	cut  atomic.Bool
}

func (n *meteredNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, addr)
	if err != nil || addr != n.addr {
		return c, err
	}
	return &meteredConn{c, n}, nil
}

type meteredConn struct {
	net.Conn
	of *meteredNetwork
}

func (c *meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.of.cut.Load() {
		return 0, net.ErrClosed
	}
	c.of.read.Add(int64(n))
	return n, err
}

// startBrokerAt starts a broker whose rack has the name of its host.
func startBrokerAt(ctx context.Context, t *testing.T, network Network, ens *zk.Ensemble, id int32, host string) *Broker {
	b, err := StartBroker(ctx, Config{BrokerID: id, Rack: host, Network: network, Zookeeper: ens.ClientConfig(), Listeners: []Listener{{Address: host + ":1"}}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	synctest.Wait() // the controller has seen it
	return b
}

func startOneServer(ctx context.Context, t *testing.T) *zk.Ensemble {
	ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, ens.Close()) })
	return ens
}

func TestConsumerReadsInItsRack(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		ens := startOneServer(ctx, t)
		var brokers []*Broker
		for id := range int32(3) {
			brokers = append(brokers, startBrokerAt(ctx, t, ens.Network(), ens, id+1, fmt.Sprint("rack", id+1)))
		}
		near := &meteredNetwork{Network: ens.Network(), addr: "rack2:1"}
		client, err := Connect(ctx, ClientConfig{Seeds: []string{"rack1:1"}, Network: near})
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Assignment: [][]int32{{1, 2, 3}}}))
		producer, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		value := []byte(strings.Repeat("v", 50_000))
		require.NoError(t, producer.SendSync(ctx, &Record{Topic: "t", Value: value}))
		consumer, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}, Rack: "rack2", Isolation: ReadCommitted})
		require.NoError(t, err)
		var fromRack []bool
		sent := time.Now()
		for r, err := range consumer.Records(ctx) {
			require.NoError(t, err)
			require.EqualValues(t, len(fromRack), r.Offset)
			fromRack = append(fromRack, near.read.Swap(0) > int64(len(value)))
			switch r.Offset {
			case 1, 2:
				require.Less(t, time.Since(sent), 100*time.Millisecond, "in the bubble's time: the follower hears of the high watermark without a long poll")
				near.cut.Store(r.Offset == 2)
			case 3:
				near.cut.Store(false)
				testwait.Sleep(followerLease + time.Second)
			case 4:
				require.NoError(t, brokers[1].Close())
			}
			if r.Offset == 5 {
				break
			}
			sent = time.Now()
			require.NoError(t, producer.SendSync(ctx, &Record{Topic: "t", Value: slices.Clone(value)}))
		}
		require.Equal(t, []bool{true, true, true, false, true, false}, fromRack)
	})
}

// A broker of another cluster has taken over the address of a partition's leader, and has a topic of the same name.
func TestAddressTakenByAnotherCluster(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		ens, other := startOneServer(ctx, t), startOneServer(ctx, t)
		connect := func(seed string, replicas ...int32) *Client {
			client, err := Connect(ctx, ClientConfig{Seeds: []string{seed}, Network: ens.Network()})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, client.Close()) })
			require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Assignment: [][]int32{replicas}}))
			return client
		}
		startBrokerAt(ctx, t, ens.Network(), ens, 1, "a")
		leader := startBrokerAt(ctx, t, ens.Network(), ens, 2, "b")
		client := connect("a:1", 2, 1)
		producer, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(ctx, &Record{Topic: "t"}))
		require.NoError(t, leader.Close())
		stranger := startBrokerAt(ctx, t, ens.Network(), other, 2, "b")
		connect("b:1", 2)

		_, err = client.pool.Get(ctx, "b:1", client.pool.NewClass())
		require.ErrorContains(t, err, "b:1 is not broker 2 of cluster "+leader.ClusterID())
		r := &Record{Topic: "t"}
		require.NoError(t, producer.SendSync(ctx, r))
		require.EqualValues(t, 1, r.Offset)
		theirs, err := stranger.Replicas("t")
		require.NoError(t, err)
		require.Zero(t, theirs[0].LogEnd)
	})
}
