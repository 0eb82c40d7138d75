//go:build integration

package server_test

import (
	"context"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// rejectAll dead-letters all records of some topics.
func rejectAll(ctx context.Context, t *testing.T, client *mq.Client, group, letters string, topics ...string) {
	consumer := harness.Must(client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: topics}))
	defer consumer.Close()
	go func() {
		_ = consumer.Handle(ctx, mq.HandleConfig{DeadLetters: letters}, func(context.Context, *mq.Record) error { return mq.Reject(nil) })
	}()
	require.NoError(t, consumer.Sync(ctx))
}

func TestMetricsCountTheDeadLettersOfConsumerGroups(t *testing.T) {
	harness.WithSecured(t, 3, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		queueSeries := func() (series []string) {
			page := httptest.NewRecorder()
			s.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil))
			for line := range strings.Lines(page.Body.String()) {
				if strings.HasPrefix(line, "vivarium_queue_") && strings.Contains(line, `queue="`) {
					series = append(series, strings.TrimPrefix(strings.TrimSpace(line), "vivarium_queue_messages_"))
				}
			}
			return series
		}
		producer := harness.Must(s.Admin.NewProducer(mq.ProducerConfig{}))
		for _, topic := range []string{"refunds", "gifts", "shared"} {
			require.NoError(t, s.Admin.CreateTopic(ctx, mq.TopicSpec{Name: topic}))
		}
		for _, topic := range []string{"orders", "orders", "refunds", "gifts"} {
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic}))
		}
		s.Allow("alice", mq.ACLRead, mq.ACLGroup, "restricted")
		s.Allow("alice", mq.ACLRead, mq.ACLTopic, "gifts")
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "shared")
		sharedConfigs := harness.Must(s.Admin.DescribeTopicConfigs(ctx, "shared"))

		rejectAll(ctx, t, s.Admin, "billing", "shared", "orders", "refunds")
		rejectAll(ctx, t, s.Admin, "billing", "own", "gifts")
		rejectAll(ctx, t, s.Admin, "audit", "shared", "orders")
		rejectAll(ctx, t, s.Admin, "", "shared", "gifts")
		rejectAll(ctx, t, s.As("alice"), "restricted", "shared", "gifts")
		require.Equal(t, []string{`dead{queue="audit"} 2`, `dead{queue="billing"} 4`}, queueSeries())
		require.Empty(t, harness.Must(s.Admin.Queues(ctx)))
		require.Equal(t, sharedConfigs, harness.Must(s.Admin.DescribeTopicConfigs(ctx, "shared")))

		restricted := harness.Must(s.Admin.NewQueue(mq.QueueConfig{Name: "restricted", Topic: "gifts", DeadLetters: "shared"}))
		require.Equal(t, 1, harness.Must(restricted.Redrive(ctx)), "the letter is written, though it is not counted")
		audit := harness.Must(s.Admin.NewQueue(mq.QueueConfig{Name: "audit", Topic: "orders", DeadLetters: "shared"}))
		require.Equal(t, 2, harness.Must(audit.Redrive(ctx)))
		require.NoError(t, s.Admin.DeleteTopics(ctx, "own"))
		require.Equal(t, []string{`dead{queue="audit"} 0`, `dead{queue="billing"} 3`}, queueSeries())

		require.NoError(t, s.Admin.AlterGroupConfigs(ctx, "expired", mq.ConfigChange{Name: share.KeyConsumerLetters, Value: "shared"}))
		require.NoError(t, s.Admin.DeleteGroups(ctx, "billing"))
		require.NoError(t, s.Admin.DeleteGroups(ctx, "expired"))
		require.ErrorIs(t, s.Admin.DeleteGroups(ctx, "expired"), mq.ErrGroupIDNotFound)
		synctest.Wait()
		require.Equal(t, []string{`dead{queue="audit"} 0`}, queueSeries())
	})
}

func TestLaterDeadLetterListsItsTopicUnlessThatWasDenied(t *testing.T) {
	for refusal, want := range map[mq.Error]string{mq.ErrInvalidConfig: "letters", mq.ErrGroupAuthorizationFailed: ""} {
		synctest.Test(t, func(t *testing.T) {
			c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
			c.CreateTopic("orders", 1)
			client := c.Connect()
			altersGroup := func(r *mqtest.Request) bool {
				return r.Body.(*kmsg.IncrementalAlterConfigsRequest).Resources[0].ResourceName == "billing"
			}
			c.Inject(kmsg.IncrementalAlterConfigs, mqtest.Fault{When: altersGroup, Err: refusal})
			consumer := harness.Must(client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
			client.Go(func(ctx context.Context) error {
				return consumer.Handle(ctx, mq.HandleConfig{DeadLetters: "letters"}, func(context.Context, *mq.Record) error { return mq.Reject(nil) })
			})

			for i, want := range []string{"", "", want} { // the second letter comes too soon
				c.Produce("orders", "bad")
				c.WaitRecords("letters", i+1)
				testwait.Sleep(40 * time.Second)
				entries := harness.Must(client.DescribeGroupConfigs(t.Context(), "billing"))
				at := slices.IndexFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == share.KeyConsumerLetters })
				require.Equal(t, want, entries[at].Value, "letter %d after %v", i, refusal)
			}
		})
	}
}
