package mqtest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func newMailQueue(t *testing.T, client *mq.Client) *mq.Queue {
	q, err := client.NewQueue(mq.JobQueue("mail"))
	require.NoError(t, err)
	return q
}

// receiveMail starts a receiver, and returns the values that it handles.
func receiveMail(client *mq.Client, q *mq.Queue) <-chan string {
	values := make(chan string, 10)
	client.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			values <- string(m.Value)
			return nil
		})
	})
	synctest.Wait()
	return values
}

func TestRequestsOfADeclaration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client := c.Connect()
		count := func(key kmsg.Key) *atomic.Int32 {
			var n atomic.Int32
			c.Inject(key, mqtest.Fault{When: func(*mqtest.Request) bool {
				n.Add(1)
				return false
			}})
			return &n
		}
		creations, reads := count(kmsg.CreateTopics), count(kmsg.DescribeConfigs)

		q := newMailQueue(t, client)
		require.NoError(t, q.Declare(t.Context()))
		require.EqualValues(t, 1, creations.Load())
		require.EqualValues(t, 5, reads.Swap(0), "the group three times, the broker and the topic")
		receiveMail(client, q)
		require.EqualValues(t, 1, reads.Swap(0), "the group")
		require.NoError(t, newMailQueue(t, client).Send(t.Context(), &mq.Message{}))
		require.EqualValues(t, 2, reads.Swap(0), "the topic and the group")
		receiveMail(client, newMailQueue(t, client))
		require.EqualValues(t, 4, reads.Swap(0), "the group, the broker and both topics")
	})
}

// A sender creates only the topic of jobs, so the declaration that follows takes the ordinary steps.
func TestTopicsAreTheSameWhetherCreatedTogetherOrNot(t *testing.T) {
	const limit = 3 << 20
	describe := func(cfg mq.QueueConfig, sendsFirst bool) (topics map[string][]mq.ConfigEntry) {
		synctest.Test(t, func(t *testing.T) {
			broker := mq.Config{MessageBytesMax: limit, LogRetention: time.Minute}
			client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: broker}).Connect()
			q, err := client.NewQueue(cfg)
			require.NoError(t, err)
			if sendsFirst {
				require.NoError(t, q.Send(t.Context(), &mq.Message{}))
			}
			require.NoError(t, q.Declare(t.Context()))

			topics = map[string][]mq.ConfigEntry{}
			for _, topic := range []string{cfg.Topic, cfg.Topic + ".priority1", cfg.DeadLetters} {
				topics[topic], err = client.DescribeTopicConfigs(t.Context(), topic)
				require.NoError(t, err)
			}
		})
		return topics
	}

	for _, topic := range []string{"mail", "outbox"} {
		cfg := mq.JobQueue("mail")
		cfg.Topic = topic
		cfg.Priorities = 2
		require.Equal(t, describe(cfg, true), describe(cfg, false))
	}
}

func TestReceiveRepairsWhatChangedSinceDeclare(t *testing.T) {
	for name, change := range map[string]func(context.Context, *mq.Client, *mq.Queue) error{
		"the queue is deleted": func(ctx context.Context, _ *mq.Client, q *mq.Queue) error {
			_, err := q.Delete(ctx)
			return err
		},
		"the topic is deleted": func(ctx context.Context, other *mq.Client, _ *mq.Queue) error { return other.DeleteTopics(ctx, "mail") },
		"finished jobs are kept": func(ctx context.Context, other *mq.Client, _ *mq.Queue) error {
			return other.AlterTopicConfigs(ctx, "mail", mq.ConfigChange{Name: "queue.delete.finished", Delete: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
				client, other := c.Connect(), c.Connect()
				q := newMailQueue(t, client)
				require.NoError(t, q.Declare(t.Context()))
				require.NoError(t, change(t.Context(), other, newMailQueue(t, other)))
				values := receiveMail(client, q)
				testwait.Sleep(3 * time.Second)

				entries, err := other.DescribeTopicConfigs(t.Context(), "mail")
				require.NoError(t, err)
				require.Contains(t, entries, mq.ConfigEntry{Name: "queue.delete.finished", Value: "true", Source: "DYNAMIC_TOPIC"})
				c.Produce("mail", "hello")
				require.Equal(t, "hello", <-values)
			})
		})
	}
}

func TestDeclareWaitsForABrokerToHearOfTheNewTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		var refused atomic.Bool
		c.Inject(kmsg.DescribeConfigs, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve().(*kmsg.DescribeConfigsResponse)
			res := &resp.Resources[0]
			if res.ResourceType == kmsg.ConfigResourceTypeTopic && res.ResourceName == "mail" && !refused.Swap(true) {
				res.ErrorCode = int16(mq.ErrUnknownTopicOrPartition)
				res.Configs = nil
			}
			return resp
		}})

		require.NoError(t, newMailQueue(t, c.Connect()).Declare(t.Context()))
		require.True(t, refused.Load())
	})
}
