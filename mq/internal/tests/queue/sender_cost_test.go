//go:build integration

package queue_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// A sender uses features that need a receiver, and consumer groups read its topic.
func TestSenderReadsGroupsOnlyAsALastResort(t *testing.T) {
	for name, c := range map[string]struct {
		hasQueue bool
		lives    time.Duration
		searches bool
	}{
		"a queue receives, short-lived": {hasQueue: true},
		"a queue receives, long-lived":  {hasQueue: true, lives: 70 * time.Second},
		"no queue, short-lived":         {},
		"no queue, long-lived":          {lives: 70 * time.Second, searches: true},
	} {
		t.Run(name, func(t *testing.T) {
			withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 1}))
				if c.hasQueue {
					require.NoError(t, harness.Must(t.Client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders"})).Declare(t.Ctx))
				}
				for i := range 3 {
					harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Group: fmt.Sprint("audit-", i), Topics: []string{"orders"}}))
				}
				t.Elapse(5 * time.Second)

				sender := harness.Must(t.Cluster.Connect(t.Ctx))
				orders := harness.Must(sender.NewQueue(mq.QueueConfig{Name: "orders", Topic: "orders", Priorities: 2}))
				require.NoError(t, orders.Send(t.Ctx, &mq.Message{TTL: time.Hour, Priority: 1}))
				t.Elapse(c.lives)
				require.NoError(t, sender.Close())

				described := t.Cluster.Broker(1).Stats().Requests["DescribeGroups"]
				if c.searches {
					require.NotZero(t, described)
					require.Contains(t, log.String(), "these features have no effect")
				} else {
					require.Zero(t, described)
					require.Empty(t, log.String())
				}
			})
		})
	}
}
