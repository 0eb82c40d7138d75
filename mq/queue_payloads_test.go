package mq

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/zk"
)

// payroll is a cluster in which alice may do everything, and bob everything but use the topic orders.
type payroll struct {
	*queueTest // as alice
	s          *secured
	bob        *Client
}

// withPayroll runs fn twice: bob's permissions come once from the absence of ACLs, once from wildcards with a deny.
func withPayroll(t *testing.T, fn func(t *payroll)) {
	for name, open := range map[string]bool{"no ACL found": true, "wildcard": false} {
		t.Run(name, func(t *testing.T) {
			authorizer := &AuthorizerConfig{SuperUsers: []string{"User:broker"}, AllowEveryoneIfNoACLFound: open}
			withAuthorizer(t, 1, SASLConfig{}, authorizer, func(ctx context.Context, t *testing.T, s *secured) {
				p := &payroll{&queueTest{t, ctx, s.Cluster, s.as("alice")}, s, s.as("bob")}
				s.allow("alice", ACLAll, ACLTopic, "orders")
				if !open {
					s.allow("*", ACLAll, ACLTopic, "*")
					s.allow("*", ACLAll, ACLGroup, "*")
					p.denyBob(ACLAll, "orders")
				}
				fn(p)
			})
		})
	}
}

func (t *payroll) denyBob(op ACLOperation, topic string) {
	require.NoError(t, t.s.admin.CreateACLs(t.ctx, ACL{Principal: "User:bob", Operation: op, Permission: ACLDeny, Resource: ACLTopic, Name: topic}))
	synctest.Wait()
}

// fetch fetches from a topic's first partition, possibly waiting for records, and returns the response.
func (t *payroll) fetch(c *Client, topic string, waits bool) error {
	part := kmsg.NewFetchRequestTopicPartition()
	part.PartitionMaxBytes = 1 << 20
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MinBytes, req.MaxWaitMillis = 12, 1, int32(btoi(waits)*5000)
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{part}}}
	resp, err := c.RoundTrip(t.ctx, 1, req)
	if err != nil {
		return err
	}
	return codeError(resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].ErrorCode)
}

// shareFetch receives from a topic through a share group, and returns the error that ends receiving.
func (t *payroll) shareFetch(c *Client, topic string) error {
	q, err := c.NewQueue(QueueConfig{Name: "spy", Topic: topic})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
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
	require.ErrorIs(t, t.fetch(t.bob, topic, false), ErrTopicAuthorizationFailed, topic)
	require.ErrorIs(t, t.shareFetch(t.bob, topic), ErrTopicAuthorizationFailed, topic)
	require.NoError(t, t.fetch(t.c, topic, false), topic)
}

func (t *payroll) rejectOne(cfg QueueConfig) {
	q := t.queue(cfg)
	require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("91,000")}))
	require.NotEmpty(t, t.receive(q, 2*time.Second, func(context.Context, *Message) error { return Reject(errors.New("too much")) }))
}

func TestInternalTopicsOfQueuesAreClosed(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("91,000"), Delay: time.Hour}))
		t.rejectOne(QueueConfig{OrderByKey: true})
		for _, topic := range []string{delay.Topic, topicname.ShareState} {
			t.closedToBob(topic)
			err := t.bob.AlterTopicConfigs(t.ctx, topic, ConfigChange{Name: "flush.messages", Value: "1000"})
			require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
			t.s.allow("*", ACLRead, ACLTopic, topic)
			t.closedToBob(topic) // an ACL on this topic does not override the one on orders
		}
		own, err := t.bob.NewQueue(QueueConfig{Name: "own", Topic: "own"})
		require.NoError(t, err)
		require.NoError(t, own.Send(t.ctx, &Message{Delay: time.Hour}))
	})
}

func TestDelayedMessagesCannotPassForABrokers(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Delay: time.Hour}))
		var b batch.Builder
		require.NoError(t, b.Append(0, nil, nil, []batch.RecordHeader{
			{Key: delay.HeaderTopic, Value: []byte("orders")}, {Key: delay.HeaderPartition, Value: []byte("0")}, {Key: delay.HeaderWait, Value: []byte("1")},
		}))
		produce := func(spec batch.Spec) error {
			req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 1000, Topics: []kmsg.ProduceRequestTopic{{
				Topic: delay.Topic, TopicID: t.topicID(delay.Topic), Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b.Build(spec)}},
			}}}
			resp, err := t.c.cluster.Request(t.ctx, 1, transport.QuickClass, req, 0)
			require.NoError(t, err)
			return codeError(resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
		}
		require.NoError(t, produce(batch.NewSpec()))
		require.ErrorIs(t, produce(share.BatchID(7).Spec(0)), ErrInvalidRecord)
	})
}

func (t *queueTest) topicID(name string) [16]byte {
	info, err := t.c.DescribeTopic(t.ctx, name)
	require.NoError(t, err)
	return info.ID
}

// replaceConfigs sends AlterConfigs, which replaces a whole configuration.
func (t *payroll) replaceConfigs(kind kmsg.ConfigResourceType, name, key, value string) error {
	resp, err := t.bob.RoundTrip(t.ctx, 1, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
		ResourceType: kind, ResourceName: name, Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: key, Value: &value}},
	}}})
	require.NoError(t, err)
	return codeError(resp.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)
}

func TestDeadLettersAreClosed(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		// Bob redirects the dead letters of alice's queue to a topic of his own, and waits there.
		require.NoError(t, t.bob.CreateTopic(t.ctx, TopicSpec{Name: "loot", Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		require.NoError(t, t.bob.AlterGroupConfigs(t.ctx, "mail", ConfigChange{Name: share.KeyDeadLetters, Value: "loot"}))
		t.s.allow("*", ACLAll, ACLTopic, "loot")
		waited, fetcher := make(chan error, 2), t.s.as("bob")
		go func() { waited <- t.fetch(fetcher, "loot", true) }()
		go func() { waited <- t.shareFetch(t.bob, "loot") }()
		require.NoError(t, t.c.sleep(t.ctx, time.Second))
		t.rejectOne(QueueConfig{Name: "mail"})
		require.ErrorIs(t, <-waited, ErrTopicAuthorizationFailed)
		require.ErrorIs(t, <-waited, ErrTopicAuthorizationFailed)
		require.Equal(t, "91,000", string(t.records("loot")[0].Value))

		// No change of the topic's configuration gives him access.
		require.ErrorIs(t, t.bob.AlterTopicConfigs(t.ctx, "loot", ConfigChange{Name: share.KeyLetterSources, Delete: true}), ErrTopicAuthorizationFailed)
		require.NoError(t, t.bob.AlterTopicConfigs(t.ctx, "loot", ConfigChange{Name: share.KeyLetterSources, Value: ""}))
		require.NoError(t, t.replaceConfigs(kmsg.ConfigResourceTypeTopic, "loot", share.KeyLetterSources, "other"))
		require.NoError(t, t.replaceConfigs(kmsg.ConfigResourceTypeTopic, "loot", share.KeyTakesLetters, "true"))
		t.closedToBob("loot")

		// Dead letters of dead letters stay restricted when the first topic is opened.
		t.rejectOne(QueueConfig{Name: "again", Topic: "loot", DeadLetters: "loot.dead"})
		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "loot", ConfigChange{Name: share.KeyLetterSources, Delete: true}))
		require.NoError(t, t.fetch(t.bob, "loot", false))
		t.closedToBob("loot.dead")

		// Kafka's spelling of the settings.
		require.NoError(t, t.bob.CreateTopic(t.ctx, TopicSpec{Name: "dlq.loot", Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		require.NoError(t, t.bob.AlterGroupConfigs(t.ctx, "kafka", ConfigChange{Name: share.KeyLetterTopic, Value: "dlq.loot"}, ConfigChange{Name: share.KeyLetterCopy, Value: "true"}))
		t.rejectOne(QueueConfig{Name: "kafka"})
		t.closedToBob("dlq.loot")
	})
}

func TestDeadLettersGoOnlyWhereTheClientMayWrite(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		for _, key := range []string{share.KeyDeadLetters, share.KeyLetterTopic} {
			for _, value := range []string{"orders", " orders\t"} {
				require.ErrorIs(t, t.bob.AlterGroupConfigs(t.ctx, "g", ConfigChange{Name: key, Value: value}), ErrTopicAuthorizationFailed, key)
				require.ErrorIs(t, t.replaceConfigs(kmsg.ConfigResourceTypeGroupConfig, "g", key, value), ErrTopicAuthorizationFailed, key)
			}
			require.ErrorIs(t, t.bob.AlterGroupConfigs(t.ctx, "g", ConfigChange{Name: key, Value: delay.Topic}), ErrInvalidConfig, key)
		}
		require.NoError(t, t.c.AlterGroupConfigs(t.ctx, "g", ConfigChange{Name: share.KeyLetterTopic, Value: "orders"}))
		require.ErrorIs(t, t.bob.AlterGroupConfigs(t.ctx, "g", ConfigChange{Name: share.KeyLetterCopy, Value: "TRUE"}), ErrTopicAuthorizationFailed)
		require.NoError(t, t.c.AlterGroupConfigs(t.ctx, "g", ConfigChange{Name: share.KeyLetterCopy, Value: "true"}))
	})
}

func TestRepliesAndPrioritiesAreClosed(t *testing.T) {
	withPayroll(t, func(t *payroll) {
		for _, topic := range []string{"orders.replies", "orders.priority1"} {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic}))
			t.closedToBob(topic)
			t.s.allow("bob", ACLRead, ACLTopic, topic)
			require.NoError(t, t.fetch(t.bob, topic, false))
		}
		for _, topic := range []string{"orders.priorityless", "nothing.replies"} {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic}))
			require.NoError(t, t.fetch(t.bob, topic, false), "no topic of a queue")
		}

		// A user who may send requests may read the replies, unless that is denied; then a relay delivers none either.
		require.NoError(t, t.c.CreateTopics(t.ctx, TopicSpec{Name: "prices"}, TopicSpec{Name: "prices.replies"}))
		t.s.allow("*", ACLAll, ACLTopic, "prices")
		t.denyBob(ACLRead, "prices")
		require.NoError(t, t.fetch(t.bob, "prices.replies", false))
		r, err := t.bob.OpenRelay(t.ctx, "prices")
		require.NoError(t, err)
		_, err = r.Request(t.ctx, &Message{})
		require.ErrorIs(t, err, ErrNoResponders)
		t.denyBob(ACLRead, "prices.replies")
		_, err = r.Request(t.ctx, &Message{})
		require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
	})
}

// The dead-letter topic's broker learns of the sources late, and must not get a letter before then.
func TestDeadLettersWaitForASlowBroker(t *testing.T) {
	authorizer := &AuthorizerConfig{SuperUsers: []string{"User:broker"}, AllowEveryoneIfNoACLFound: true}
	withAuthorizer(t, 2, SASLConfig{}, authorizer, func(ctx context.Context, t *testing.T, s *secured) {
		p := &payroll{&queueTest{t, ctx, s.Cluster, s.as("alice")}, s, s.as("bob")}
		require.NoError(t, p.c.CreateTopics(ctx,
			TopicSpec{Name: "pay", Assignment: [][]int32{{2}}},
			TopicSpec{Name: "loot", Assignment: [][]int32{{1}}, Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		s.allow("alice", ACLAll, ACLTopic, "pay")
		q := p.queue(QueueConfig{Topic: "pay", DeadLetters: "loot"})
		require.NoError(t, q.Send(ctx, &Message{Value: []byte("91,000")}))
		waited := make(chan error, 1)
		require.NotEmpty(t, p.receive(q, 5*time.Second, func(context.Context, *Message) error {
			s.Network().(*zk.MemoryNetwork).Delay("mq-1", "zk-1", 50*time.Millisecond)
			go func() { waited <- firstRecord(ctx, p.bob, ConsumerConfig{Topics: []string{"loot"}}) }()
			return Reject(nil)
		}))
		require.ErrorIs(t, <-waited, ErrTopicAuthorizationFailed)
		require.Len(t, p.records("loot"), 1)
	})
}
