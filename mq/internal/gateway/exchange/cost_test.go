//go:build integration

package exchange_test

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
	"github.com/vivarium-go/vivarium/mq"
	common "github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// cost is what a step takes: requests to the first broker, and transactions of ZooKeeper.
type cost struct{ requests, writes int }

// costOf includes the second after the step.
func (s *stage) costOf(step func()) cost {
	znodes, err := s.cluster.Ensemble().Connect(s.ctx)
	require.NoError(s, err)
	defer znodes.Close()
	total := func() (c cost) {
		for _, r := range s.cluster.Broker(1).Stats().Requests {
			c.requests += int(r.Count)
		}
		stat, err := znodes.Set(s.ctx, "/amqp", nil, zk.AnyVersion)
		require.NoError(s, err)
		c.writes = int(uint32(stat.Mzxid))
		return c
	}

	before := total()
	step()
	s.pass(time.Second)
	after := total()
	return cost{after.requests - before.requests, after.writes - before.writes - 1}
}

func TestRequestsInTheLifeOfAQueue(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		reply := func(name string) {
			c.declareAs(exchange.QueueSpec{Name: name, AutoDelete: true})
			tag := c.consume(name)
			c.send(name, "a")
			require.NoError(s, c.Ack(s.ctx, c.expect("a")[0].Tag, false))
			require.NoError(s, c.Channel.Cancel(s.ctx, tag))
		}
		reply("first") // creates the brokers' own topics

		for _, step := range []struct {
			name string
			most cost
			do   func(queue string)
		}{
			{"declare", cost{3, 4}, func(name string) { c.declare(name) }},
			{"first message", cost{2, 0}, func(name string) { c.send(name, "a") }},
			{"delete", cost{4, 7}, func(name string) {
				_, err := c.DeleteQueue(s.ctx, name, false, false)
				require.NoError(s, err)
			}},
			{"reply queue", cost{19, 13}, reply},
		} {
			const queues = 30
			all := s.costOf(func() {
				for _, name := range numbered(queues) {
					step.do(name)
				}
			})
			s.Logf("%s: %+v for %d queues", step.name, all, queues)
			require.LessOrEqual(s, all.requests/queues, step.most.requests, step.name)
			require.LessOrEqual(s, all.writes/queues, step.most.writes, step.name)
		}
		s.awaitZnodes(0, "queues", "narrow", "locks")
	})
}

func TestIdleQueuesCostNoRequests(t *testing.T) {
	withStage(t, 2, func(s *stage) { // on two brokers every topic waits for a third replica
		c := s.start().connect()
		idleWith := func(names []string) cost {
			for _, name := range names {
				c.declare(name)
				c.send(name, "a")
			}
			s.pass(2 * time.Minute) // the leaders look at an unchanged queue ever more rarely
			return s.costOf(func() { s.pass(20 * time.Second) })
		}

		few, many := idleWith(numbered(20)), idleWith(numbered(80)[20:])
		s.Log(few, many)
		require.Zero(s, many.writes)
		require.Less(s, many.requests-few.requests, 60, "less than one for each further queue")
	})
}

// The brokers declare a new queue in one step. Apache Kafka cannot, and the result must be the same.
func TestQueuesWithoutTheShortcutsOfTheBrokers(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		life := func() (declared, deleted []mq.ConfigEntry) {
			c.declare("q")
			declared, err := s.kafka.DescribeGroupConfigs(s.ctx, "amqp.q")
			require.NoError(s, err)
			_, err = c.DeleteQueue(s.ctx, "q", false, false)
			require.NoError(s, err)
			deleted, err = s.kafka.DescribeGroupConfigs(s.ctx, "amqp.q")
			require.NoError(s, err)
			return declared, deleted
		}
		life() // creates the brokers' own topics

		joins := s.cluster.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{})
		declared, deleted := life()
		require.Zero(s, joins.Hits())

		ignoreTag := func(r *mqtest.Request) kmsg.Response { return r.Body.ResponseKind() }
		refused := s.cluster.Inject(kmsg.DescribeShareGroupOffsets, mqtest.Fault{Handle: ignoreTag, Times: mqtest.Always, When: func(r *mqtest.Request) (shortcut bool) {
			r.Body.(*kmsg.DescribeShareGroupOffsetsRequest).UnknownTags.Each(func(_ uint32, value []byte) {
				shortcut = strings.Contains(string(value), `"create"`) || strings.Contains(string(value), `"deleteOrphan"`)
			})
			return shortcut
		}})
		declaredInSteps, deletedInSteps := life()
		require.Equal(s, 2, refused.Hits())
		require.Positive(s, joins.Hits())
		require.Equal(s, declaredInSteps, declared)
		require.Equal(s, deletedInSteps, deleted)
	})
}

func TestCopiesForManyQueuesStayWithinTheBudget(t *testing.T) {
	skipIfShort(t)
	withStage(t, 1, func(s *stage) {
		const budget, queues = 4 << 20, 60
		c := s.startWith(exchange.Config{MemoryBytesMax: budget, MessageBytesMax: 1 << 20}).connect()
		for _, name := range numbered(queues) {
			c.declare(name)
			c.bind("amq.fanout", name, "")
		}
		c.publish(messages("amq.fanout", "", "small")...)

		held := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Hold: true, Times: mqtest.Always})
		before := testheap.Live()
		confirms := make(chan []bool)
		go func() { confirms <- c.publish(messages("amq.fanout", "", strings.Repeat("x", 512<<10))...) }()
		s.pass(time.Second)
		grown := testheap.Live() - before
		held.Remove()

		require.Equal(s, []bool{true}, <-confirms)
		require.Less(s, grown, 4*budget, "the network and the broker have copies too")
		require.Equal(s, 2, c.status(fmt.Sprint(queues-1)).Messages)
	})
}

func TestDefaultBudgetAdmitsConnectionsMaxWebSockets(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		const connections = 10_000
		browser := exchange.Credentials{TransportBytes: 100 << 10}
		g := s.startWith(exchange.Config{ConnectionsMax: connections})
		for range connections {
			_, err := g.Login(s.ctx, browser)
			require.NoError(s, err)
		}
		used, _ := g.memory()
		require.Greater(s, used, connections*browser.TransportBytes)

		g = s.startWith(exchange.Config{MemoryBytesMax: 16 << 20})
		var err error
		for range 200 {
			_, err = g.Login(s.ctx, browser)
		}
		s.refused(exchange.NotAllowed, "MemoryBytesMax", err)
	})
}

// memory returns the metrics of the budget's use and size.
func (g *gateway) memory() (used, size int) {
	page := httptest.NewRecorder()
	common.WriteMetrics(page, "", g.Metrics())
	for line := range strings.Lines(page.Body.String()) {
		_, _ = fmt.Sscanf(line, "memory_bytes %d", &used) // most lines do not match
		_, _ = fmt.Sscanf(line, "memory_bytes_max %d", &size)
	}
	return used, size
}

func TestConsumingConnectionLeavesTheDefaultBudgetToMessages(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		c := g.connectAs("root", "/")
		c.declare("q")
		c.consume("q")

		used, size := g.memory()
		require.Greater(s, used, 200<<10, "the connection, its user's Kafka client and its receiver are counted")
		require.InDelta(s, 512<<20, size-used, 1<<10)
	})
}
