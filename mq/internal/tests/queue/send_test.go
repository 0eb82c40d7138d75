//go:build integration

package queue_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// ofEachKind returns messages whose values begin with a name. The delayed ones have a key, and so one partition.
func ofEachKind(name string) []*mq.Message {
	padding := []mq.Header{{Key: "padding", Value: make([]byte, 1000)}} // for the codec
	return []*mq.Message{
		{Value: []byte(name + "-low")},
		{Value: []byte(name + "-high"), Priority: 1},
		{Value: []byte(name + "-soon"), Key: []byte("k"), Headers: padding, Delay: time.Second},
		{Value: []byte(name + "-late"), Key: []byte("k"), Priority: 1, DeliverAt: time.Now().Add(20 * time.Second)},
	}
}

func TestMessagesInTransactions(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q, p, failure := t.Queue(mq.QueueConfig{Priorities: 2}), t.Transactional("shop"), errors.New("out of stock")
		for _, outcome := range []error{failure, nil, failure} {
			err := p.Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, q.SendIn(tx, ofEachKind([]string{"aborted", "kept"}[harness.Btoi(outcome == nil)])...))
				require.NoError(t, p.Flush(t.Ctx))
				return outcome
			})
			require.Equal(t, outcome, err)
		}
		require.ElementsMatch(t, strings.Fields("kept-low/1 kept-high/1 kept-soon/1"), t.Receive(q, 3*time.Second, nil))
		waiting, err := t.Client.DelayedMessages(t.Ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.Len(t, waiting, 1)

		// A transaction stays open while the leader of its delayed messages fails. It holds up no others.
		require.NoError(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.NoError(t, q.SendIn(tx, ofEachKind("open")[2]))
			require.NoError(t, p.Flush(t.Ctx))
			require.NoError(t, q.Send(t.Ctx, ofEachKind("plain")[2]))
			require.NoError(t, t.Cluster.Kill(t.Cluster.Leader(delay.Topic, waiting[0].WaitsIn)))
			require.Equal(t, []string{"plain-soon/1"}, t.Receive(q, 8*time.Second, nil))
			return nil
		}))
		require.Equal(t, []string{"open-soon/1"}, t.Receive(q, 3*time.Second, nil))
		require.Equal(t, []string{"kept-late/1"}, t.Receive(q, 10*time.Second, func(_ context.Context, m *mq.Message) error {
			require.Empty(t, m.Headers)
			return nil
		}))

		err = p.Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.ErrorIs(t, q.SendIn(tx, &mq.Message{}, &mq.Message{Priority: 2}), mq.ErrInvalidRecord)
			return nil
		})
		require.ErrorContains(t, err, "Message.Priority", "a caller that ignores the error cannot commit")
	})
}

func TestSendInCallsTheHookOnceWithTheOutcome(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		var outcomes []error
		cfg := t.Client.Config()
		cfg.OnSend = func(_ context.Context, op *mq.Operation) func(error) {
			require.Equal(t, mq.OperationQueue, op.Kind)
			return func(err error) { outcomes = append(outcomes, err) }
		}
		hooked, err := mq.Connect(t.Ctx, cfg)
		require.NoError(t, err)
		defer hooked.Close()
		t.Client = hooked
		q, p := t.Queue(mq.QueueConfig{}), t.Transactional("shop")
		for _, outcome := range []error{nil, errors.ErrUnsupported} {
			require.Equal(t, outcome, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, q.SendIn(tx, &mq.Message{Delay: time.Second}))
				return outcome
			}))
		}
		require.Equal(t, []error{nil, errors.ErrUnsupported}, outcomes)
	})
}

// A copy of the cluster takes what is listed. The brokers adopt no staged message behind an open transaction.
func TestCommittedMessagesAreListedBehindAnOpenTransaction(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, other := t.Queue(mq.QueueConfig{}), t.Transactional("other")
		send := func(tx *mq.Transaction, p *mq.Producer, value string) error {
			return errors.Join(q.SendIn(tx, &mq.Message{Key: []byte("k"), Value: []byte(value), Delay: time.Hour}), p.Flush(t.Ctx))
		}
		listed := func() (values []string) {
			t.Pass(time.Second)
			all, err := t.Client.DelayedMessages(t.Ctx, func(string) bool { return true })
			require.NoError(t, err)
			for _, m := range all {
				values = append(values, string(m.Value))
			}
			return values
		}
		p := t.Transactional("shop")
		require.NoError(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.NoError(t, send(tx, p, "open"))
			require.Error(t, other.Transact(t.Ctx, func(tx *mq.Transaction) error { return errors.Join(send(tx, other, "aborted"), mq.ErrRejected) }))
			require.NoError(t, other.Transact(t.Ctx, func(tx *mq.Transaction) error { return send(tx, other, "committed") }))
			require.Equal(t, []string{"committed"}, listed())
			return nil
		}))
		require.Equal(t, []string{"open", "committed"}, listed())
	})
}

func TestRightsOfSendIn(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, tt *testing.T, s *harness.Secured) {
		t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}
		s.Allow("alice", mq.ACLRead, mq.ACLTopic, "orders")
		s.Allow("alice", mq.ACLDescribeConfigs, mq.ACLGroup, "mail")
		s.Allow("alice", mq.ACLWrite, mq.ACLTransactionalID, "shop")
		q, p := t.Queue(mq.QueueConfig{Name: "mail"}), t.Transactional("shop")
		send := func(tx *mq.Transaction) error { return q.SendIn(tx, &mq.Message{Delay: time.Hour}) }
		require.ErrorIs(t, p.Transact(ctx, send), mq.ErrTopicAuthorizationFailed)
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		require.NoError(t, p.Transact(ctx, send))
	})
}

// The broker refuses the message in the name of the topic of delays, so that topic's metadata tells nothing.
func TestDelayedSendCreatesATopicThatAnotherClientHasDeleted(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Delay: time.Hour}))
		t.Pass(time.Second)
		other, err := t.Cluster.Connect(t.Ctx)
		require.NoError(t, err)
		defer other.Close()
		require.NoError(t, other.DeleteTopics(t.Ctx, "orders"))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("after"), Delay: time.Second}))
		require.Equal(t, []string{"after/1"}, t.Receive(q, 3*time.Second, nil))
	})
}

// The topic of delays exists, so its metadata must not make the producer wait for DeliveryTimeout.
func TestDelayedRecordForAMissingTopicIsRefused(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Delay: time.Hour}))
		p := harness.Must(t.Client.NewProducer(mq.ProducerConfig{UnknownTopicTimeout: time.Second}))
		ctx, cancel := context.WithTimeout(t.Ctx, 30*time.Second)
		defer cancel()
		err := p.SendSync(ctx, &mq.Record{Topic: delay.Topic, Headers: []mq.Header{
			{Key: "vivarium.delay.topic", Value: []byte("missing")},
			{Key: "vivarium.delay.partition", Value: []byte("0")},
			{Key: "vivarium.delay.ms", Value: []byte("1000")},
		}})
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
		require.ErrorContains(t, err, `topic "missing"`)
	})
}
