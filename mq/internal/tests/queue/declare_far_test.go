//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// roundTrip is the distance between the nodes of a farTest.
const roundTrip = 20 * time.Millisecond

// farTest is three distant nodes, with a client of one that is not the controller.
type farTest struct {
	*harness.Machines
	node   *mq.Node
	client *mq.Client
}

func withDistantNodes(t *testing.T, fn func(t *farTest)) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		for i, host := range m.Config.Hosts {
			m.Network.Delay(host, m.Config.Hosts[(i+1)%3], roundTrip/2)
		}
		first := harness.Must(m.Nodes[1].Connect(m.Ctx))
		defer first.Close()
		controller := harness.Must(first.Cluster(m.Ctx)).Controller

		t := &farTest{Machines: m, node: m.Nodes[controller%3+1]}
		t.client = harness.Must(t.node.Connect(m.Ctx))
		defer t.client.Close()
		fn(t)
	})
}

// abandoned returns a context that ends just after a request is sent.
func (t *farTest) abandoned() context.Context {
	ctx, cancel := context.WithTimeout(t.Ctx, time.Microsecond)
	t.Cleanup(cancel)
	return ctx
}

func retentionOf(millis any) mq.ConfigChange {
	return mq.ConfigChange{Name: "retention.ms", Value: fmt.Sprint(millis)}
}

// requireWeek checks a topic's retention, when all requests have been served.
func (t *farTest) requireWeek(topic string) {
	t.Helper()
	testwait.Sleep(100 * roundTrip)
	retention := harness.ByName(harness.Must(t.client.DescribeTopicConfigs(t.Ctx, topic)))["retention.ms"]
	require.Equal(t, weekMillis, retention.Value)
	require.False(t, retention.Default)
}

// startQueues starts n new queues at once, and returns in how many round trips each has run a job.
func (t *farTest) startQueues(prefix string, n int) int {
	began := time.Now()
	var ran sync.WaitGroup
	for i := range n {
		q := harness.Must(t.client.NewQueue(mq.JobQueue(fmt.Sprint(prefix, i))))
		ran.Add(1)
		done := sync.OnceFunc(ran.Done)
		go q.Receive(t.Ctx, func(context.Context, *mq.Message) error {
			done()
			return nil
		})
		go q.Send(t.Ctx, &mq.Message{})
	}
	ran.Wait()
	return int(time.Since(began) / roundTrip)
}

func TestNewQueuesStartSideBySide(t *testing.T) {
	withDistantNodes(t, func(t *farTest) {
		t.startQueues("first", 1) // creates the internal topics
		one := t.startQueues("alone", 1)
		many := t.startQueues("together", 40)
		t.Logf("round trips: %d for one queue, %d for 40", one, many)
		require.Less(t, many, 4*one)
	})
}

func TestAbandonedChangesKeepTheirOrder(t *testing.T) {
	const tries = 6
	t.Run("before a change", func(t *testing.T) {
		withDistantNodes(t, func(t *farTest) {
			require.NoError(t, t.client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders"}))
			for try := range tries {
				require.NoError(t, t.client.AlterTopicConfigs(t.Ctx, "orders", retentionOf(weekMillis)))
				for i := range 1 + try {
					_ = t.client.AlterTopicConfigs(t.abandoned(), "orders", retentionOf(1000+i))
				}
				require.NoError(t, t.client.AlterTopicConfigs(t.Ctx, "orders", retentionOf(weekMillis)))
				t.requireWeek("orders")
			}
		})
	})
	t.Run("a creation before a change", func(t *testing.T) {
		withDistantNodes(t, func(t *farTest) {
			require.NoError(t, t.client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "opens-the-connection"}))
			for try := range tries {
				topic := fmt.Sprint("orders", try)
				_ = t.client.CreateTopic(t.abandoned(), mq.TopicSpec{Name: topic})
				require.NoError(t, t.client.AlterTopicConfigs(t.Ctx, topic, retentionOf(weekMillis)))
				t.requireWeek(topic)
			}
		})
	})
	t.Run("before a creation", func(t *testing.T) {
		withDistantNodes(t, func(t *farTest) {
			require.NoError(t, t.client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "opens-the-connection"}))
			for i := range 4 * tries {
				_ = t.client.AlterTopicConfigs(t.abandoned(), "orders", retentionOf(1000+i))
			}
			require.NoError(t, t.client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Configs: map[string]string{"retention.ms": weekMillis}}))
			t.requireWeek("orders")
		})
	})
}

func TestChangesOfAClosedClientUndoNoLaterOne(t *testing.T) {
	withDistantNodes(t, func(t *farTest) {
		require.NoError(t, t.client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders"}))
		tool := harness.Must(t.node.Connect(t.Ctx))
		require.NoError(t, tool.AlterTopicConfigs(t.Ctx, "orders", retentionOf(999)))
		for i := range 40 {
			_ = tool.AlterTopicConfigs(t.abandoned(), "orders", retentionOf(1000+i))
		}
		testwait.Sleep(roundTrip)
		require.NoError(t, tool.Close())

		testwait.Sleep(20 * roundTrip)
		require.NoError(t, t.client.AlterTopicConfigs(t.Ctx, "orders", retentionOf(weekMillis)))
		t.requireWeek("orders")
	})
}

// Each change of the metadata costs several round trips.
func TestDeadLetterTopicIsCreatedWithAllItsSettings(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
		changes := cluster.Inject(kmsg.IncrementalAlterConfigs, mqtest.Fault{Topic: "dlq.mail", Optional: true})
		client := cluster.Connect()
		require.NoError(t, harness.Must(client.NewQueue(mq.JobQueue("mail"))).Declare(ctx))

		configs := harness.ByName(harness.Must(client.DescribeTopicConfigs(ctx, "dlq.mail")))
		require.Equal(t, "true", configs[share.KeyDeleteLetters].Value)
		require.Equal(t, "true", configs[share.KeyOwned].Value)
		require.Zero(t, changes.Hits())
	})
}
