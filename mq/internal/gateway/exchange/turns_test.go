//go:build integration

package exchange_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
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

func TestFullChannelHoldsBackConsumersWithoutAcknowledgements(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.Qos(1, true)
		c.declare("a")
		c.declare("b")
		c.consume("a")
		c.send("a", "held")
		held := c.expect("held")[0]
		c.consumeAs(exchange.ConsumerSpec{Queue: "b", NoAck: true})
		c.send("b", "1", "2")
		c.expectNothing()
		require.NoError(s, c.Ack(s.ctx, held.Tag, false))
		c.expect("1", "2")
	})
}

func TestRunOfGetsCountsRarely(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q")
		c.send("q", numbered(120)...)
		get := func(want int) (tag uint64) {
			_, err := c.Get(s.ctx, "q", false, func(d exchange.Delivery, left int) {
				assert.Equal(s, want, left)
				tag = d.Tag
			})
			require.NoError(s, err)
			return tag
		}
		get(119)
		counts := s.cluster.Inject(kmsg.DescribeShareGroupOffsets, mqtest.Fault{Delay: time.Millisecond, Times: mqtest.Always})
		get(118)
		tag := get(117)
		require.Zero(s, counts.Hits())
		require.NoError(s, c.Nack(s.ctx, tag, false, true))
		get(117)
		c.send("q", "more")
		get(117)
	})
}

func TestGetDoesNotOvertakeANewConsumer(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q")
		require.Nil(s, c.get("q", true)) // its receiver has started
		c.send("q", "a", "b")
		c.Qos(1, false)
		c.consume("q")
		require.Equal(s, []string{"b"}, c.drain("q"))
		c.expect("a")
	})
}
