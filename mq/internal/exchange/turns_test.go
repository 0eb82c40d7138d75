package exchange_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// work acknowledges n deliveries, each after a time, and counts them by their queues.
func (c *client) work(n int, each time.Duration) map[string]int {
	c.s.Helper()
	counts := map[string]int{}
	for range n {
		got := c.arrived()
		c.s.eventually("a message arrives", func() bool {
			got = append(got, c.arrived()...)
			return len(got) > 0
		})
		c.s.pass(each)
		require.Len(c.s, append(got, c.arrived()...), 1, "the prefetch count is 1")
		counts[got[0].RoutingKey]++
		require.NoError(c.s, c.Ack(c.s.ctx, got[0].Tag, false))
	}
	return counts
}

func TestQueuesOfAChannelShareItsPrefetch(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.Qos(1, true)
		for _, queue := range []string{"a", "b", "c"} {
			c.declare(queue)
			c.send(queue, slices.Repeat([]string{"x"}, 20)...)
			c.consume(queue)
		}
		s.pass(time.Second) // all receivers have joined
		counts := c.work(18, 20*time.Millisecond)
		require.GreaterOrEqual(s, min(counts["a"], counts["b"], counts["c"]), 3, counts)
	})
}

func TestSlowConsumerServesTheQueueOnAFarBroker(t *testing.T) {
	withCluster(t, mq.ClusterConfig{Brokers: 2, Servers: 1}, func(s *stage) {
		g := s.start()
		c := g.connect()
		c.Qos(1, true)
		for i, queue := range []string{"near", "far"} {
			c.declare(queue)
			c.send(queue, slices.Repeat([]string{"x"}, 20)...)
			s.cluster.WaitInSync("amqp."+queue, 0, 2)
			s.cluster.MoveLeader("amqp."+queue, 0, int32(i+1))
		}
		s.cluster.Network.Delay(g.host, mqtest.Host(2), 5*time.Millisecond)
		c.consume("near")
		far := c.consume("far")
		counts := c.work(10, time.Second)
		require.GreaterOrEqual(s, min(counts["near"], counts["far"]), 3, counts)

		// A place that is kept in vain is given up.
		for c.work(1, time.Second)["far"] == 0 {
		}
		s.pass(time.Second)
		require.NoError(s, c.Channel.Cancel(s.ctx, far))
		require.Positive(s, c.work(2, time.Second)["near"])
	})
}
