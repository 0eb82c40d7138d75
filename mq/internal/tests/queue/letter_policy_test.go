//go:build integration

package queue_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

const weekMillis = "604800000"

// deadLetterOrders makes a consumer reject the records of the topic "orders" into "dlq.billing".
func deadLetterOrders(ctx context.Context, t *testing.T, client *mq.Client) {
	consumer := harness.Must(client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{DeadLetters: "dlq.billing"}, func(context.Context, *mq.Record) error { return mq.Reject(nil) }))
}

func policyAndRetention(ctx context.Context, client *mq.Client, topic string) []string {
	configs := harness.ByName(harness.Must(client.DescribeTopicConfigs(ctx, topic)))
	return []string{configs["cleanup.policy"].Value, configs["retention.ms"].Value}
}

func TestDeadLettersInheritNoCompactionWithoutDescribeConfigs(t *testing.T) {
	for policy, retention := range map[string]string{"delete": weekMillis, "compact,delete": weekMillis, "compact": "-1"} {
		harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
			require.NoError(t, s.Admin.AlterBrokerConfigs(ctx, mq.AllBrokers, mq.ConfigChange{Name: "log.cleanup.policy", Value: policy}))
			for _, op := range []mq.ACLOperation{mq.ACLRead, mq.ACLWrite, mq.ACLCreate} {
				s.Allow("alice", op, mq.ACLTopic, "*")
			}
			s.Allow("alice", mq.ACLAll, mq.ACLGroup, "*")
			alice := s.As("alice")
			producer := harness.Must(alice.NewProducer(mq.ProducerConfig{}))
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "orders", Key: []byte("ann")}))

			deadLetterOrders(ctx, t, alice)
			require.Equal(t, []string{"delete", retention}, policyAndRetention(ctx, s.Admin, "dlq.billing"))

			// A queue fails for lack of the right, but has created its dead-letter topic by then.
			queue := harness.Must(alice.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "mail", Topic: "orders", DeadLetters: "dlq.mail"})))
			require.ErrorIs(t, queue.Declare(ctx), mq.ErrTopicAuthorizationFailed)
			require.Equal(t, []string{"delete", retention}, policyAndRetention(ctx, s.Admin, "dlq.mail"))
		})
	}
}

// Apache Kafka tells such a client nothing, and its policy for new topics may refuse an unlimited retention.
func TestDeadLettersWhereBrokersHideTheirPolicy(t *testing.T) {
	for _, c := range []struct {
		refusal mq.Error // of an unlimited retention
		want    []string
		warning string
	}{
		{0, []string{"delete", "-1"}, "will not expire"},
		{mq.ErrPolicyViolation, []string{"compact", weekMillis}, "may compact its dead letters"},
		{mq.ErrInvalidConfig, []string{"compact", weekMillis}, "may compact its dead letters"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
			log := new(testlog.Buffer)
			client := harness.Must(cluster.ConnectWith(ctx, mq.ClientConfig{Logger: log.Logger()}))
			defer client.Close()
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
			require.NoError(t, client.AlterBrokerConfigs(ctx, mq.AllBrokers, mq.ConfigChange{Name: "log.cleanup.policy", Value: "compact"}))
			cluster.Inject(kmsg.CreateTopics, mqtest.Fault{Topic: "dlq.billing", Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
				for _, config := range r.Body.(*kmsg.CreateTopicsRequest).Topics[0].Configs {
					if c.refusal != 0 && config.Name == "retention.ms" {
						return r.Refuse(c.refusal)
					}
				}
				resp := r.Serve().(*kmsg.CreateTopicsResponse)
				resp.Topics[0].Configs = nil
				return resp
			}})
			producer := harness.Must(client.NewProducer(mq.ProducerConfig{}))
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "orders", Key: []byte("ann")}))

			deadLetterOrders(ctx, t, client)
			require.Len(t, cluster.Records("dlq.billing"), 1)
			require.Equal(t, c.want, policyAndRetention(ctx, client, "dlq.billing"))
			require.Equal(t, 1, log.Count(c.warning), log.String())
		})
	}
}

func TestFailedTrialLeavesTheRetentionOfDeadLetters(t *testing.T) {
	for _, fault := range []mqtest.Fault{{Err: mq.ErrUnknownServerError}, {LoseResponse: true}} {
		synctest.Test(t, func(t *testing.T) {
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
			client := cluster.Connect()
			fault.Topic = "dlq.mail"
			cluster.Inject(kmsg.CreateTopics, fault)
			queue := harness.Must(client.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "mail", Topic: "mail", DeadLetters: "dlq.mail"})))
			if !fault.LoseResponse {
				require.ErrorIs(t, queue.Declare(t.Context()), fault.Err)
			}
			require.NoError(t, queue.Declare(t.Context()))
			require.Equal(t, []string{"delete", weekMillis}, policyAndRetention(t.Context(), client, "dlq.mail"))
		})
	}
}
