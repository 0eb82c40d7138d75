//go:build integration

package consumetest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
