//go:build integration

package queue_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// payroll is a cluster in which alice may do everything, and bob everything but use the topic orders.
type payroll struct {
	*harness.QueueTest // as alice
	s                  *harness.Secured
	bob                *mq.Client
}

// withPayroll runs fn twice: bob's permissions come once from the absence of ACLs, once from wildcards with a deny.
func withPayroll(t *testing.T, fn func(t *payroll)) {
	for name, open := range map[string]bool{"no ACL found": true, "wildcard": false} {
		t.Run(name, func(t *testing.T) {
			authorizer := &mq.AuthorizerConfig{SuperUsers: []string{"User:broker"}, AllowEveryoneIfNoACLFound: open}
			harness.WithAuthorizer(t, 1, mq.SASLConfig{}, authorizer, func(ctx context.Context, t *testing.T, s *harness.Secured) {
				p := &payroll{&harness.QueueTest{T: t, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}, s, s.As("bob")}
				s.Allow("alice", mq.ACLAll, mq.ACLTopic, "orders")
				if !open {
					s.Allow("*", mq.ACLAll, mq.ACLTopic, "*")
					s.Allow("*", mq.ACLAll, mq.ACLGroup, "*")
					p.denyBob(mq.ACLAll, "orders")
				}
				fn(p)
			})
		})
	}
}

func (t *payroll) denyBob(op mq.ACLOperation, topic string) {
	require.NoError(t, t.s.Admin.CreateACLs(t.Ctx, mq.ACL{Principal: "User:bob", Operation: op, Permission: mq.ACLDeny, Resource: mq.ACLTopic, Name: topic}))
	synctest.Wait()
}

// fetch fetches from a topic's first partition, possibly waiting for records, and returns the response.
func (t *payroll) fetch(c *mq.Client, topic string, waits bool) error {
	part := kmsg.NewFetchRequestTopicPartition()
	part.PartitionMaxBytes = 1 << 20
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MinBytes, req.MaxWaitMillis = 12, 1, int32(harness.Btoi(waits)*5000)
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{part}}}
	resp, err := c.RoundTrip(t.Ctx, 1, req)
	if err != nil {
		return err
	}
	return harness.CodeError(resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].ErrorCode)
}

// shareFetch receives from a topic through a share group, and returns the error that ends receiving.
func (t *payroll) shareFetch(c *mq.Client, topic string) error {
	q, err := c.NewQueue(mq.QueueConfig{Name: "spy", Topic: topic})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
	defer cancel()
	for m, err := range q.Messages(ctx) {
		if err == nil {
			err = errors.New("received " + string(m.Value))
		}
		return err
	}
	return nil
}

func (t *payroll) closedToBob(topic string) {
	t.Helper()
	require.ErrorIs(t, t.fetch(t.bob, topic, false), mq.ErrTopicAuthorizationFailed, topic)
	require.ErrorIs(t, t.shareFetch(t.bob, topic), mq.ErrTopicAuthorizationFailed, topic)
	require.NoError(t, t.fetch(t.Client, topic, false), topic)
}

func (t *payroll) rejectOne(cfg mq.QueueConfig) {
	q := t.Queue(cfg)
	require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("91,000")}))
	require.NotEmpty(t, t.Receive(q, 2*time.Second, func(context.Context, *mq.Message) error { return mq.Reject(errors.New("too much")) }))
}

func TestInternalTopicsOfQueuesAreClosed(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("91,000"), Delay: time.Hour}))
		t.rejectOne(mq.QueueConfig{OrderByKey: true})
		for _, topic := range []string{delay.Topic, topicname.ShareState} {
			t.closedToBob(topic)
			err := t.bob.AlterTopicConfigs(t.Ctx, topic, mq.ConfigChange{Name: "flush.messages", Value: "1000"})
			require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
			t.s.Allow("*", mq.ACLRead, mq.ACLTopic, topic)
			t.closedToBob(topic) // an ACL on this topic does not override the one on orders
		}
		own, err := t.bob.NewQueue(mq.QueueConfig{Name: "own", Topic: "own"})
		require.NoError(t, err)
		require.NoError(t, own.Send(t.Ctx, &mq.Message{Delay: time.Hour}))
	})
}

// replaceConfigs sends AlterConfigs, which replaces a whole configuration.
func (t *payroll) replaceConfigs(kind kmsg.ConfigResourceType, name, key, value string) error {
	resp, err := t.bob.RoundTrip(t.Ctx, 1, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
		ResourceType: kind, ResourceName: name, Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: key, Value: &value}},
	}}})
	require.NoError(t, err)
	return harness.CodeError(resp.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)
}

func TestDeadLettersAreClosed(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		// Bob redirects the dead letters of alice's queue to a topic of his own, and waits there.
		require.NoError(t, t.bob.CreateTopic(t.Ctx, mq.TopicSpec{Name: "loot", Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		require.NoError(t, t.bob.AlterGroupConfigs(t.Ctx, "mail", mq.ConfigChange{Name: share.KeyDeadLetters, Value: "loot"}))
		t.s.Allow("*", mq.ACLAll, mq.ACLTopic, "loot")
		waited, fetcher := make(chan error, 2), t.s.As("bob")
		go func() { waited <- t.fetch(fetcher, "loot", true) }()
		go func() { waited <- t.shareFetch(t.bob, "loot") }()
		require.NoError(t, retry.Sleep(t.Ctx, time.Second))
		t.rejectOne(mq.QueueConfig{Name: "mail"})
		require.ErrorIs(t, <-waited, mq.ErrTopicAuthorizationFailed)
		require.ErrorIs(t, <-waited, mq.ErrTopicAuthorizationFailed)
		require.Equal(t, "91,000", string(t.Records("loot")[0].Value))

		// No change of the topic's configuration gives him access.
		require.ErrorIs(t, t.bob.AlterTopicConfigs(t.Ctx, "loot", mq.ConfigChange{Name: share.KeyLetterSources, Delete: true}), mq.ErrTopicAuthorizationFailed)
		require.NoError(t, t.bob.AlterTopicConfigs(t.Ctx, "loot", mq.ConfigChange{Name: share.KeyLetterSources, Value: ""}))
		require.NoError(t, t.replaceConfigs(kmsg.ConfigResourceTypeTopic, "loot", share.KeyLetterSources, "other"))
		require.NoError(t, t.replaceConfigs(kmsg.ConfigResourceTypeTopic, "loot", share.KeyTakesLetters, "true"))
		t.closedToBob("loot")

		// Dead letters of dead letters stay restricted when the first topic is opened.
		t.rejectOne(mq.QueueConfig{Name: "again", Topic: "loot", DeadLetters: "loot.dead"})
		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "loot", mq.ConfigChange{Name: share.KeyLetterSources, Delete: true}))
		require.NoError(t, t.fetch(t.bob, "loot", false))
		t.closedToBob("loot.dead")

		// Kafka's spelling of the settings.
		require.NoError(t, t.bob.CreateTopic(t.Ctx, mq.TopicSpec{Name: "dlq.loot", Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		require.NoError(t, t.bob.AlterGroupConfigs(t.Ctx, "kafka", mq.ConfigChange{Name: share.KeyLetterTopic, Value: "dlq.loot"}, mq.ConfigChange{Name: share.KeyLetterCopy, Value: "true"}))
		t.rejectOne(mq.QueueConfig{Name: "kafka"})
		t.closedToBob("dlq.loot")
	})
}

func TestDeadLettersGoOnlyWhereTheClientMayWrite(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		for _, key := range []string{share.KeyDeadLetters, share.KeyLetterTopic} {
			for _, value := range []string{"orders", " orders\t"} {
				require.ErrorIs(t, t.bob.AlterGroupConfigs(t.Ctx, "g", mq.ConfigChange{Name: key, Value: value}), mq.ErrTopicAuthorizationFailed, key)
				require.ErrorIs(t, t.replaceConfigs(kmsg.ConfigResourceTypeGroupConfig, "g", key, value), mq.ErrTopicAuthorizationFailed, key)
			}
			require.ErrorIs(t, t.bob.AlterGroupConfigs(t.Ctx, "g", mq.ConfigChange{Name: key, Value: delay.Topic}), mq.ErrInvalidConfig, key)
		}
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "g", mq.ConfigChange{Name: share.KeyLetterTopic, Value: "orders"}))
		require.ErrorIs(t, t.bob.AlterGroupConfigs(t.Ctx, "g", mq.ConfigChange{Name: share.KeyLetterCopy, Value: "TRUE"}), mq.ErrTopicAuthorizationFailed)
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "g", mq.ConfigChange{Name: share.KeyLetterCopy, Value: "true"}))
	})
}

func TestRepliesAndPrioritiesAreClosed(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		for _, topic := range []string{"orders.replies", "orders.priority1"} {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic}))
			t.closedToBob(topic)
			t.s.Allow("bob", mq.ACLRead, mq.ACLTopic, topic)
			require.NoError(t, t.fetch(t.bob, topic, false))
		}
		for _, topic := range []string{"orders.priorityless", "nothing.replies"} {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic}))
			require.NoError(t, t.fetch(t.bob, topic, false), "no topic of a queue")
		}

		// A user who may send requests may read the replies, unless that is denied; then a relay delivers none either.
		require.NoError(t, t.Client.CreateTopics(t.Ctx, mq.TopicSpec{Name: "prices"}, mq.TopicSpec{Name: "prices.replies"}))
		t.s.Allow("*", mq.ACLAll, mq.ACLTopic, "prices")
		t.denyBob(mq.ACLRead, "prices")
		require.NoError(t, t.fetch(t.bob, "prices.replies", false))
		r, err := t.bob.OpenRelay(t.Ctx, "prices")
		require.NoError(t, err)
		_, err = r.Request(t.Ctx, &mq.Message{})
		require.ErrorIs(t, err, mq.ErrNoResponders)
		t.denyBob(mq.ACLRead, "prices.replies")
		_, err = r.Request(t.Ctx, &mq.Message{})
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
	})
}

// The dead-letter topic's broker learns of the sources late, and must not get a letter before then.
func TestDeadLettersWaitForASlowBroker(t *testing.T) {
	authorizer := &mq.AuthorizerConfig{SuperUsers: []string{"User:broker"}, AllowEveryoneIfNoACLFound: true}
	harness.WithAuthorizer(t, 2, mq.SASLConfig{}, authorizer, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		p := &payroll{&harness.QueueTest{T: t, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}, s, s.As("bob")}
		require.NoError(t, p.Client.CreateTopics(ctx,
			mq.TopicSpec{Name: "pay", Assignment: [][]int32{{2}}},
			mq.TopicSpec{Name: "loot", Assignment: [][]int32{{1}}, Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		s.Allow("alice", mq.ACLAll, mq.ACLTopic, "pay")
		q := p.Queue(mq.QueueConfig{Topic: "pay", DeadLetters: "loot"})
		require.NoError(t, q.Send(ctx, &mq.Message{Value: []byte("91,000")}))
		waited := make(chan error, 1)
		require.NotEmpty(t, p.Receive(q, 5*time.Second, func(context.Context, *mq.Message) error {
			s.Network().(*zk.MemoryNetwork).Delay("mq-1", "zk-1", 50*time.Millisecond)
			go func() { waited <- harness.FirstRecord(ctx, p.bob, mq.ConsumerConfig{Topics: []string{"loot"}}) }()
			return mq.Reject(nil)
		}))
		require.ErrorIs(t, <-waited, mq.ErrTopicAuthorizationFailed)
		require.Len(t, p.Records("loot"), 1)
	})
}
