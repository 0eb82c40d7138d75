package mq

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/zk"
)

func (t *queueTest) transactional(id string) *Producer {
	p, err := t.c.NewProducer(ProducerConfig{TransactionalID: id, Compression: CompressionGzip, Partitioner: ManualPartitioner})
	require.NoError(t, err)
	return p
}

// ofEachKind returns messages whose values begin with a name. The delayed ones have a key, and so one partition.
func ofEachKind(name string) []*Message {
	padding := []Header{{"padding", make([]byte, 1000)}} // for the codec
	return []*Message{
		{Value: []byte(name + "-low")},
		{Value: []byte(name + "-high"), Priority: 1},
		{Value: []byte(name + "-soon"), Key: []byte("k"), Headers: padding, Delay: time.Second},
		{Value: []byte(name + "-late"), Key: []byte("k"), Priority: 1, DeliverAt: time.Now().Add(20 * time.Second)},
	}
}

func TestMessagesInTransactions(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q, p, failure := t.queue(QueueConfig{Priorities: 2}), t.transactional("shop"), errors.New("out of stock")
		for _, outcome := range []error{failure, nil, failure} {
			err := p.Transact(t.ctx, func(tx *Transaction) error {
				require.NoError(t, q.SendIn(tx, ofEachKind([]string{"aborted", "kept"}[btoi(outcome == nil)])...))
				require.NoError(t, p.Flush(t.ctx))
				return outcome
			})
			require.Equal(t, outcome, err)
		}
		require.ElementsMatch(t, strings.Fields("kept-low/1 kept-high/1 kept-soon/1"), t.receive(q, 3*time.Second, nil))
		waiting, err := t.c.DelayedMessages(t.ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.Len(t, waiting, 1)

		// A transaction stays open while the leader of its delayed messages fails. It holds up no others.
		require.NoError(t, p.Transact(t.ctx, func(tx *Transaction) error {
			require.NoError(t, q.SendIn(tx, ofEachKind("open")[2]))
			require.NoError(t, p.Flush(t.ctx))
			require.NoError(t, q.Send(t.ctx, ofEachKind("plain")[2]))
			require.NoError(t, t.cluster.Kill(t.cluster.Leader(delay.Topic, waiting[0].WaitsIn)))
			require.Equal(t, []string{"plain-soon/1"}, t.receive(q, 8*time.Second, nil))
			return nil
		}))
		require.Equal(t, []string{"open-soon/1"}, t.receive(q, 3*time.Second, nil))
		require.Equal(t, []string{"kept-late/1"}, t.receive(q, 10*time.Second, func(_ context.Context, m *Message) error {
			require.Empty(t, m.Headers)
			return nil
		}))

		err = p.Transact(t.ctx, func(tx *Transaction) error {
			require.ErrorIs(t, q.SendIn(tx, &Message{}, &Message{Priority: 2}), ErrInvalidRecord)
			return nil
		})
		require.ErrorContains(t, err, "Message.Priority", "a caller that ignores the error cannot commit")
	})
}

func TestSendInCallsTheHookOnceWithTheOutcome(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		var outcomes []error
		t.c.cfg.OnSend = func(_ context.Context, op *Operation) func(error) {
			require.Equal(t, OperationQueue, op.Kind)
			return func(err error) { outcomes = append(outcomes, err) }
		}
		q, p := t.queue(QueueConfig{}), t.transactional("shop")
		for _, outcome := range []error{nil, errors.ErrUnsupported} {
			require.Equal(t, outcome, p.Transact(t.ctx, func(tx *Transaction) error {
				require.NoError(t, q.SendIn(tx, &Message{Delay: time.Second}))
				return outcome
			}))
		}
		require.Equal(t, []error{nil, errors.ErrUnsupported}, outcomes)
	})
}

func TestDelayInTransactionWaitsForUpgrades(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		keeper, err := t.cluster.Ensemble().Connect(t.ctx)
		require.NoError(t, err)
		defer keeper.Close()
		earlier := zklayout.Incarnation{Features: zklayout.Features{Queues: true, Transactions: true}}
		_, err = keeper.Set(t.ctx, zklayout.IncarnationPath(1), zklayout.EncodeIncarnation(earlier), zk.AnyVersion)
		require.NoError(t, err)
		t.pass(time.Second)
		q, p := t.queue(QueueConfig{}), t.transactional("shop")
		require.NoError(t, p.Transact(t.ctx, func(tx *Transaction) error { return q.SendIn(tx, &Message{}) }))
		err = p.Transact(t.ctx, func(tx *Transaction) error { return q.SendIn(tx, &Message{Delay: time.Second}) })
		require.ErrorContains(t, err, "earlier release")
	})
}

// The leader hears of the deletion later than the controller.
func TestSendAfterDeleteTopicsIsNotLost(t *testing.T) {
	network := zk.NewMemoryNetwork()
	withQueuesOn(t, 2, network, func(t *queueTest) {
		leader := 3 - t.c.cluster.View().Controller
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{leader}}}))
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("before")}))
		network.Delay([]string{1: "mq-1", 2: "mq-2"}[leader], "zk-1", 100*time.Millisecond)
		require.NoError(t, t.c.DeleteTopics(t.ctx, "orders"))
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("after")}))
		network.Heal()
		require.Equal(t, []string{"after/1"}, t.receive(q, 8*time.Second, nil))
	})
}

func TestCheckOfStagedDelaysPassesOverASilentBroker(t *testing.T) {
	network := zk.NewMemoryNetwork()
	withQueuesOn(t, 2, network, func(t *queueTest) {
		var err error
		t.c, err = t.cluster.ConnectWith(t.ctx, ClientConfig{Network: network.Host("app")})
		require.NoError(t, err)
		defer t.c.Close()
		network.Partition("app", "mq-2")
		ctx, cancel := context.WithTimeout(t.ctx, 3*time.Second)
		defer cancel()
		require.NoError(t, t.queue(QueueConfig{}).checkTxnDelaySupport(ctx))
		require.NoError(t, ctx.Err())
	})
}

// A copy of the cluster takes what is listed. The brokers adopt no staged message behind an open transaction.
func TestCommittedMessagesAreListedBehindAnOpenTransaction(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, other := t.queue(QueueConfig{}), t.transactional("other")
		send := func(tx *Transaction, p *Producer, value string) error {
			return errors.Join(q.SendIn(tx, &Message{Key: []byte("k"), Value: []byte(value), Delay: time.Hour}), p.Flush(t.ctx))
		}
		listed := func() (values []string) {
			t.pass(time.Second)
			all, err := t.c.DelayedMessages(t.ctx, func(string) bool { return true })
			require.NoError(t, err)
			for _, m := range all {
				values = append(values, string(m.Value))
			}
			return values
		}
		p := t.transactional("shop")
		require.NoError(t, p.Transact(t.ctx, func(tx *Transaction) error {
			require.NoError(t, send(tx, p, "open"))
			require.Error(t, other.Transact(t.ctx, func(tx *Transaction) error { return errors.Join(send(tx, other, "aborted"), ErrRejected) }))
			require.NoError(t, other.Transact(t.ctx, func(tx *Transaction) error { return send(tx, other, "committed") }))
			require.Equal(t, []string{"committed"}, listed())
			return nil
		}))
		require.Equal(t, []string{"open", "committed"}, listed())
	})
}

func TestSendInCreatesADeletedTopic(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		other, err := t.cluster.Connect(t.ctx)
		require.NoError(t, err)
		defer other.Close()
		q, p := t.queue(QueueConfig{}), t.transactional("shop")
		for _, m := range []*Message{{Value: []byte("now")}, {Value: []byte("soon"), Delay: time.Second}} {
			require.NoError(t, p.Transact(t.ctx, func(tx *Transaction) error { return q.SendIn(tx, &Message{}) }))
			require.NoError(t, other.DeleteTopics(t.ctx, "orders"))
			require.NoError(t, p.Transact(t.ctx, func(tx *Transaction) error { return q.SendIn(tx, m) }))
			require.Equal(t, []string{string(m.Value) + "/1"}, t.receive(q, 3*time.Second, nil))
		}
		require.Zero(t, q.activeSends.Load())
	})
}

func TestRightsOfSendIn(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		t := &queueTest{tt, ctx, s.Cluster, s.as("alice")}
		s.allow("alice", ACLRead, ACLTopic, "orders")
		s.allow("alice", ACLDescribeConfigs, ACLGroup, "mail")
		s.allow("alice", ACLWrite, ACLTransactionalID, "shop")
		q, p := t.queue(QueueConfig{Name: "mail"}), t.transactional("shop")
		send := func(tx *Transaction) error { return q.SendIn(tx, &Message{Delay: time.Hour}) }
		require.ErrorIs(t, p.Transact(ctx, send), ErrTopicAuthorizationFailed)
		s.allow("alice", ACLWrite, ACLTopic, "orders")
		require.NoError(t, p.Transact(ctx, send))
	})
}

// The broker refuses the message in the name of the topic of delays, so that topic's metadata tells nothing.
func TestDelayedSendCreatesATopicThatAnotherClientHasDeleted(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Delay: time.Hour}))
		t.pass(time.Second)
		other, err := t.cluster.Connect(t.ctx)
		require.NoError(t, err)
		defer other.Close()
		require.NoError(t, other.DeleteTopics(t.ctx, "orders"))
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("after"), Delay: time.Second}))
		require.Equal(t, []string{"after/1"}, t.receive(q, 3*time.Second, nil))
	})
}

// The topic of delays exists, so its metadata must not make the producer wait for DeliveryTimeout.
func TestDelayedRecordForAMissingTopicIsRefused(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Delay: time.Hour}))
		p := surely(t.c.NewProducer(ProducerConfig{UnknownTopicTimeout: time.Second}))
		ctx, cancel := context.WithTimeout(t.ctx, 30*time.Second)
		defer cancel()
		err := p.SendSync(ctx, &Record{Topic: delay.Topic, Headers: []Header{
			{Key: "vivarium.delay.topic", Value: []byte("missing")},
			{Key: "vivarium.delay.partition", Value: []byte("0")},
			{Key: "vivarium.delay.ms", Value: []byte("1000")},
		}})
		require.ErrorIs(t, err, ErrUnknownTopicOrPartition)
		require.ErrorContains(t, err, `topic "missing"`)
	})
}
