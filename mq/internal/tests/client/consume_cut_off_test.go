//go:build integration

package client_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// firstDelivery starts a member on a host. The channel gets the context of its handler, which waits for that to end.
func firstDelivery(t *testing.T, cluster *mqtest.Cluster, host string, protocol mq.GroupProtocol) <-chan context.Context {
	cluster.Network.Delay(host, "mq-1", 5*time.Millisecond)
	client, err := cluster.ConnectWith(t.Context(), mq.ClientConfig{Network: cluster.Network.Host(host)})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"prices"}, GroupProtocol: protocol})
	require.NoError(t, err)

	delivered := make(chan context.Context, 1)
	client.Go(func(ctx context.Context) error {
		return consumer.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error {
			delivered <- ctx
			<-ctx.Done()
			return ctx.Err()
		})
	})
	return delivered
}

// The old member cannot reach the broker, but may still reach its database. If the cut is late, a rebalance is already
// waiting for its handler.
func TestCutOffHandlerEndsBeforeTheNextOwnerBegins(t *testing.T) {
	for name, protocol := range protocols {
		for _, cutAfter := range []time.Duration{0, 300 * time.Millisecond, 2700 * time.Millisecond} {
			inBubble(t, fmt.Sprint(name, "/", cutAfter), func(t *testing.T) {
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
				cluster.CreateTopic("prices", 1)
				cluster.Produce("prices", "tea")
				old := <-firstDelivery(t, cluster, "old", protocol)

				next := firstDelivery(t, cluster, "new", protocol)
				testwait.Sleep(cutAfter)
				cluster.Network.Partition("old", "mq-1")
				<-next
				require.ErrorIs(t, context.Cause(old), mq.ErrNotAssigned)
			})
		}
	}
}

// The interval fits into the session, but not if it begins only after the last response or the callback.
func TestSlowLinkOrCallbackCostsNoSession(t *testing.T) {
	for name, c := range map[string]struct{ session, interval, delay, callback time.Duration }{
		"a slow link":                   {10 * time.Second, 8 * time.Second, 600 * time.Millisecond, 0},
		"a callback within an interval": {10 * time.Second, 6 * time.Second, 5 * time.Millisecond, 5 * time.Second},
		"both, for several intervals":   {10 * time.Second, 8 * time.Second, 600 * time.Millisecond, 30 * time.Second},
		"both, in a short session":      {3 * time.Second, 0, 300 * time.Millisecond, 900 * time.Millisecond},
	} {
		inBubble(t, name, func(t *testing.T) {
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
			memnet.Attach(memnet.Of(cluster.Network), (*beat.Hurry)(nil)) // or the member would send further heartbeats
			cluster.CreateTopic("prices", 1)
			cluster.Network.Delay("far", "mq-1", c.delay)
			client, err := cluster.ConnectWith(t.Context(), mq.ClientConfig{Network: cluster.Network.Host("far")})
			require.NoError(t, err)
			defer client.Close()

			var assignments atomic.Int64
			_, err = client.NewConsumer(mq.ConsumerConfig{
				Group: "g", Topics: []string{"prices"}, SessionTimeout: c.session, HeartbeatInterval: c.interval,
				OnAssigned: func(context.Context, *mq.Consumer, []mq.TopicPartition) {
					assignments.Add(1)
					testwait.Sleep(c.callback)
				},
			})
			require.NoError(t, err)
			testwait.Sleep(2 * time.Minute)
			require.EqualValues(t, 1, assignments.Load())
		})
	}
}
