package kafkaclients

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestKafkaStuck has our client meet what Apache Kafka calls retriable and what never passes, bad records, groups of another protocol, and static leaders.
func TestKafkaStuck(t *testing.T) {
	for _, release := range []string{"3.9.1", "4.4.0"} {
		t.Run(release, func(t *testing.T) {
			addr := harness.StartKraftKafka(t, release)
			client, err := mq.Connect(harness.Context(t), mq.ClientConfig{Seeds: []string{addr}})
			require.NoError(t, err)
			defer client.Close()
			require.NoError(t, client.CreateTopics(harness.Context(t), mq.TopicSpec{Name: "gone", Partitions: 1}, mq.TopicSpec{Name: "kept", Partitions: 1},
				mq.TopicSpec{Name: "keyed", Partitions: 1, Configs: map[string]string{"cleanup.policy": "compact"}}))
			producer, err := client.NewProducer(mq.ProducerConfig{})
			require.NoError(t, err)
			defer producer.Close()
			t.Run("deleted topic", func(t *testing.T) { stuckOnDeletedTopic(t, client, producer) })
			t.Run("bad records", func(t *testing.T) { stuckOnBadRecords(t, producer) })
			other, err := kgo.NewClient(kgo.SeedBrokers(addr))
			require.NoError(t, err)
			defer other.Close()
			if release != "3.9.1" { // which has the consumer protocol only when its storage is formatted with it
				t.Run("consumer protocol", func(t *testing.T) { stuckOnConsumerProtocol(t, client, other) })
			}
			t.Run("static leader", func(t *testing.T) { flowStaticLeader(t, &harness.KafkaTarget{Seeds: []string{addr}, Replication: 1}) })
			t.Run("quota", func(t *testing.T) { stuckOnQuota(t, client, other) })
		})
	}
}

func stuckOnDeletedTopic(t *testing.T, client *mq.Client, producer *mq.Producer) {
	ctx := harness.Context(t)
	require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "gone"}, &mq.Record{Topic: "kept"}))
	lost := make(chan struct{}, 9)
	c, err := client.NewConsumer(mq.ConsumerConfig{
		Group: "g", Topics: []string{"gone", "kept"}, AutoCommitInterval: time.Hour,
		OnRevoked: func(context.Context, *mq.Consumer, []mq.TopicPartition) { lost <- struct{}{} },
	})
	require.NoError(t, err)
	defer c.Close()
	seen := 0
	for r, err := range c.Records(ctx) {
		if err != nil {
			require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
			continue
		}
		if seen++; seen == 2 {
			require.NoError(t, client.DeleteTopics(ctx, "gone"))
			go func() {
				<-lost
				_ = producer.SendSync(ctx, &mq.Record{Topic: "kept"})
			}()
		}
		if r.Topic == "kept" && r.Offset == 1 {
			break
		}
	}
	require.Equal(t, 3, seen)
}

func stuckOnBadRecords(t *testing.T, producer *mq.Producer) {
	var failed []string
	for i := range 20 {
		r := &mq.Record{Topic: "keyed", Key: []byte("k"), Value: fmt.Append(nil, i)}
		if i%7 == 5 {
			r.Key = nil
		}
		require.NoError(t, producer.Send(harness.Context(t), r, func(r *mq.Record, err error) {
			if err != nil {
				require.ErrorIs(t, err, mq.ErrInvalidRecord)
				failed = append(failed, string(r.Value))
			}
		}))
	}
	require.NoError(t, producer.Flush(harness.Context(t)))
	require.Equal(t, []string{"5", "12", "19"}, failed)
}

func stuckOnConsumerProtocol(t *testing.T, client *mq.Client, other *kgo.Client) {
	up := kmsg.NewPtrUpdateFeaturesRequest()
	up.TimeoutMillis = 10_000
	f := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	f.Feature, f.MaxVersionLevel, f.UpgradeType = "group.version", 1, 1
	up.FeatureUpdates = append(up.FeatureUpdates, f)
	_, err := up.RequestWith(harness.Context(t), other)
	require.NoError(t, err)
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.RebalanceTimeoutMillis = "new", "AAAAAAAAAAAAAAAAAAAAAQ", 10_000
	req.SubscribedTopicNames, req.Topics = []string{"kept"}, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	resp, err := req.RequestWith(harness.Context(t), other)
	require.NoError(t, err)
	require.Zero(t, resp.ErrorCode)
	info, err := client.DescribeGroup(harness.Context(t), "new")
	require.NoError(t, err)
	groups, err := client.ListGroups(harness.Context(t))
	require.NoError(t, err)
	i := slices.IndexFunc(groups, func(g mq.GroupListing) bool { return g.Group == "new" })
	require.Equal(t, "consumer", groups[i].Type)
	require.Equal(t, "consumer", info.Type)
	require.Equal(t, []mq.TopicPartition{{Topic: "kept"}}, info.Members[0].Assigned)
}

func stuckOnQuota(t *testing.T, client *mq.Client, other *kgo.Client) {
	req := kmsg.NewPtrAlterClientQuotasRequest()
	e := kmsg.NewAlterClientQuotasRequestEntry()
	e.Entity = []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "client-id"}}
	e.Ops = []kmsg.AlterClientQuotasRequestEntryOp{{Key: "controller_mutation_rate", Value: 2}}
	req.Entries = append(req.Entries, e)
	resp, err := req.RequestWith(harness.Context(t), other)
	require.NoError(t, err)
	require.Zero(t, resp.Entries[0].ErrorCode)
	for i := range 2 { // the second is let in when the first one's debt is paid
		require.NoError(t, client.CreateTopic(harness.Context(t), mq.TopicSpec{Name: fmt.Sprint("much", i), Partitions: 30}))
	}
}
