//go:build integration

package exchange_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests check that the bounds on memory hold up nothing that they need not.

func (s *stage) endOffset(topic string) int64 {
	ends, err := s.kafka.ListOffsets(s.ctx, topic, mq.OffsetLatest)
	require.NoError(s, err)
	return ends[0].Offset
}

func TestSilentQueueDoesNotStopAFanout(t *testing.T) {
	withCluster(t, mq.ClusterConfig{Brokers: 2, Servers: 1}, func(s *stage) {
		c := s.start().connect()
		for broker := int32(1); broker <= 2; broker++ {
			name := fmt.Sprint(broker)
			require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "amqp." + name, Assignment: [][]int32{{broker}}}))
			c.declare(name)
			c.bind("amq.fanout", name, "")
		}
		c.publish(messages("amq.fanout", "", "small")...)
		c.conn.FillBudget()

		held := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Hold: true}) // the first copy, whichever queue it is for
		defer held.Remove()
		untilPublisherLeaves, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
		defer cancel()
		large := messages("amq.fanout", "", strings.Repeat("x", 2*exchange.SmallBytes))[0]
		require.NoError(s, c.Publish(untilPublisherLeaves, large, false))

		s.pass(time.Second)
		require.EqualValues(s, 3, s.endOffset("amqp.1")+s.endOffset("amqp.2"), "two small copies, and the other large one")
	})
}

func TestSmallLettersMoveInBatchesWhileMemoryIsTight(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		const letters = 200
		c := s.start().connect()
		c.declare("dead")
		c.declare("q", "x-message-ttl", 1000, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "dead")
		c.send("q", numbered(letters)...)
		c.conn.FillBudget()

		writes := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.dead", Delay: 10 * time.Millisecond, Times: mqtest.Always})
		s.eventually("the letters arrive", func() bool { return s.endOffset("amqp.dead") == letters })
		require.Less(s, writes.Hits(), letters/5)
	})
}

func TestByteLimitReadsEachRecordOnceWhileMemoryIsTight(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q", "x-max-length-bytes", 1<<20)
		c.send("q", numbered(3000)...)
		c.conn.FillBudget()

		rereads := s.cluster.Inject(kmsg.Fetch, mqtest.Fault{Topic: "amqp.q", Optional: true, When: func(r *mqtest.Request) bool {
			topics := r.Body.(*kmsg.FetchRequest).Topics
			return len(topics) > 0 && topics[0].Partitions[0].FetchOffset == 0
		}})
		for range 3 {
			c.send("q", "a")
		}
		require.Zero(s, rereads.Hits())
	})
}

func TestFullCacheOfRightsDropsOneEntry(t *testing.T) {
	withUsers(t, func(s *stage, _ *gateway) {
		c := s.startWith(exchange.Config{MemoryBytesMax: 4 << 20, MessageBytesMax: 1 << 20}).connectAs("ann", "/")
		_, most := c.conn.CachedRights()
		for _, name := range numbered(most + 10) {
			require.False(s, c.exists("ann."+name))
		}
		cached, _ := c.conn.CachedRights()
		require.Equal(s, most, cached)
	})
}
