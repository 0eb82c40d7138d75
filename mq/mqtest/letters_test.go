package mqtest_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// plainMail names the topics of JobQueue("mail"), as a command does.
var plainMail = mq.QueueConfig{Name: "mail", Topic: "mail", DeadLetters: "dlq.mail"}

// rejectJobs turns jobs into dead letters, and returns a queue of plainMail.
func rejectJobs(t *testing.T, c *mqtest.Cluster, cfg mq.QueueConfig, jobs ...string) *mq.Queue {
	q, err := c.Connect().NewQueue(cfg)
	require.NoError(t, err)
	c.Produce("mail", jobs...)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	require.NoError(t, q.Receive(ctx, func(context.Context, *mq.Message) error { return mq.Reject(errors.New("no")) }))

	q, err = c.Connect().NewQueue(plainMail)
	require.NoError(t, err)
	return q
}

func TestJobQueueDeletesLettersThatAreDealtWith(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		left := func(_ int, err error) []string {
			require.NoError(t, err)
			return mqtest.Values(c.Records("dlq.mail"))
		}
		q := rejectJobs(t, c, queueseam.Bare(plainMail), "a", "b", "c", "d")
		require.Equal(t, []string{"a", "b", "c", "d"}, left(q.DropLetters(t.Context(), "0-0")))

		c.Produce("dlq.mail", "foreign")
		rejectJobs(t, c, mq.JobQueue("mail"), "e")
		require.Equal(t, []string{"b", "c", "d", "foreign", "e"}, left(q.DropLetters(t.Context(), "0-2")))
		require.Equal(t, []string{"foreign", "e"}, left(q.Redrive(t.Context())))
	})
}

func TestLettersStayForAnotherReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		q := rejectJobs(t, c, mq.JobQueue("mail"), "a")
		audit, err := c.Connect().NewQueue(mq.QueueConfig{Name: "audit", Topic: "dlq.mail"})
		require.NoError(t, err)
		require.NoError(t, audit.Declare(t.Context()))

		n, err := q.Redrive(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, n)
		require.Len(t, c.Records("dlq.mail"), 1)
	})
}

func TestHandleWarnsOfLettersOutsideTheirSourcesACLs(t *testing.T) {
	acls := &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}
	for _, tt := range []struct {
		authorizer *mq.AuthorizerConfig
		sources    string
		warnings   int
	}{{acls, "", 1}, {acls, "orders", 0}, {nil, "", 0}} {
		synctest.Test(t, func(t *testing.T) {
			c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{Authorizer: tt.authorizer}})
			c.Produce("orders", "a", "b")
			var log testlog.Buffer
			client, err := c.ConnectWith(t.Context(), mq.ClientConfig{Logger: log.Logger()})
			require.NoError(t, err)
			defer client.Close()
			configs := map[string]string{"queue.dead.letter.sources": tt.sources}
			require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "dead", Configs: configs}))

			consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}})
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			reject := func(context.Context, *mq.Record) error { return mq.Reject(errors.New("no")) }
			require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{DeadLetters: "dead"}, reject))
			require.Len(t, c.Records("dead"), 2)
			require.Equal(t, tt.warnings, log.Count("queue.dead.letter.sources"))
		})
	}
}

func TestHandleNamesTheSourcesOfItsDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client := c.Connect()
		for _, step := range []struct {
			topics []string
			want   string
		}{{[]string{"orders", "refunds"}, "orders,refunds"}, {[]string{"payouts"}, "orders,payouts,refunds"}} {
			c.Produce(step.topics[0], "a")
			consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: step.topics})
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			reject := func(context.Context, *mq.Record) error { return mq.Reject(errors.New("no")) }
			require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{DeadLetters: "dead"}, reject))

			entries, err := client.DescribeTopicConfigs(t.Context(), "dead")
			require.NoError(t, err)
			i := slices.IndexFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == "queue.dead.letter.sources" })
			require.Equal(t, step.want, entries[i].Value)
		}
	})
}
