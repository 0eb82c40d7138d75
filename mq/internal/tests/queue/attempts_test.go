//go:build integration

package queue_test

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// listed returns the messages of a list by their values, each of which must come once.
func listed(t *harness.QueueTest, list iter.Seq2[*mq.ListedMessage, error]) map[string]*mq.ListedMessage {
	t.Helper()
	all := map[string]*mq.ListedMessage{}
	for m, err := range list {
		require.NoError(t, err)
		require.Nil(t, all[string(m.Value)])
		all[string(m.Value)] = m
	}
	return all
}

func requireAttemptsFail(t *harness.QueueTest, q *mq.Queue, want error) {
	t.Helper()
	_, err := q.RetryAllNow(t.Ctx)
	require.ErrorIs(t, err, want)
	require.ErrorIs(t, harness.LastErrorOf(q.Running(t.Ctx)), want)
	require.ErrorIs(t, harness.LastErrorOf(q.Retrying(t.Ctx)), want)
	harness.RequireFindAndCancelFail(t, q, want)
}

func TestRetryNow(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		cfg := mq.QueueConfig{Priorities: 2, RetryBackoff: time.Hour}
		q := t.Queue(cfg)
		t.Changed(0)(q.RetryAllNow(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("low"), ID: "7"}, &mq.Message{Value: []byte("high"), Priority: 1}))
		release := make(chan struct{})
		receiver := t.Start(cfg, func(m *mq.Message) error {
			if m.Deliveries > 1 {
				<-release
				return errors.New(strings.Repeat("€", 300))
			}
			return errors.New("no route for " + string(m.Value))
		})

		retrying := listed(t, q.Retrying(t.Ctx))
		require.Len(t, retrying, 2)
		low, high := retrying["low"], retrying["high"]
		require.Equal(t, []any{"orders:0-0", "7", 1, "no route for low"}, []any{low.Ref, low.ID, low.Deliveries, low.Reason})
		require.WithinRange(t, low.DeliverAt, time.Now().Add(47*time.Minute), time.Now().Add(time.Hour))
		require.Equal(t, 1, high.Priority)
		require.Empty(t, listed(t, q.Running(t.Ctx)))

		for _, ref := range []string{"", "0-0", ":0-0", "orders:0", "orders:-1-0"} {
			_, err := q.RetryNow(t.Ctx, low.Ref, ref)
			require.ErrorIs(t, err, mq.ErrInvalidRequest, ref)
		}
		t.Changed(0)(q.RetryNow(t.Ctx))
		t.Changed(0)(q.RetryNow(t.Ctx, "other:0-0", "orders:9-0", "orders:0-9"))
		t.Changed(1)(q.RetryNow(t.Ctx, high.Ref, high.Ref))
		t.Elapse(10 * time.Second) // the lock is renewed meanwhile
		t.Changed(0)(q.RetryNow(t.Ctx, high.Ref))
		running := listed(t, q.Running(t.Ctx))
		require.Len(t, running, 1)
		require.Equal(t, []any{2, "no route for high"}, []any{running["high"].Deliveries, running["high"].Reason})
		require.Equal(t, 10*time.Second, t.InfoOf(q).OldestLock.Round(time.Second))

		close(release)
		t.Elapse(time.Second)
		require.Equal(t, strings.Repeat("€", 42)+"…"+strings.Repeat("€", 42), listed(t, q.Retrying(t.Ctx))["high"].Reason)

		// It needs no receiver, and outlasts the leader.
		receiver.Stop()
		t.RestartAll()
		require.Len(t, listed(t, q.Retrying(t.Ctx)), 2)
		t.Changed(2)(q.RetryAllNow(t.Ctx))
		t.RestartAll()
		require.ElementsMatch(t, []string{"low/2", "high/3"}, t.Receive(q, 5*time.Second, nil))
	})
}

func TestRetryNowRetriesOnceWhileAPartitionHasNoLeader(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1}, {2}}}))
		producer, err := t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "orders"}))
		var deliveries atomic.Int32
		cfg := mq.QueueConfig{RetryBackoff: time.Hour}
		defer t.Start(cfg, func(*mq.Message) error {
			deliveries.Add(1)
			return errors.New("down")
		}).Stop()
		require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
		t.Elapse(10 * time.Second)

		ctx, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
		defer cancel()
		n, err := t.Queue(cfg).RetryAllNow(ctx)
		require.Error(t, err)
		require.Equal(t, 1, n)
		require.EqualValues(t, 2, deliveries.Load())
	})
}

func TestDroppedMessagesAreCounted(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, keeps := t.Queue(queueseam.Bare(mq.QueueConfig{DeliveriesMax: 2})), t.Queue(queueseam.Bare(mq.QueueConfig{Name: "keeps", DeadLetters: "dead"}))
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3)...))
		t.Receive(keeps, 2*time.Second, harness.RejectAll)
		t.Receive(q, 5*time.Second, func(_ context.Context, m *mq.Message) error {
			return []error{nil, mq.Reject(nil), errors.New("again")}[m.Offset]
		})
		t.RestartAll()
		require.EqualValues(t, 2, t.InfoOf(q).Dropped)

		require.NoError(t, q.Send(t.Ctx, harness.Numbered(4)...))
		_, err := keeps.Purge(t.Ctx)
		require.NoError(t, err)
		_, err = t.Client.DeleteRecords(t.Ctx, "orders", map[int32]int64{0: 7})
		require.NoError(t, err)
		t.Receive(q, 2*time.Second, nil)
		require.EqualValues(t, 6, t.InfoOf(q).Dropped)
		require.Zero(t, t.InfoOf(keeps).Dropped)

		_, err = q.Purge(t.Ctx)
		require.NoError(t, err)
		require.Zero(t, t.InfoOf(q).Dropped)
	})
}

func TestLimitOfUnfinishedMessagesIsLogged(t *testing.T) {
	if testing.Short() {
		t.Skip("makes 250,000 deliveries")
	}
	var log testlog.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, tt *testing.T) {
		cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
		require.NoError(tt, err)
		defer cluster.Close()
		client, err := cluster.Connect(ctx)
		require.NoError(tt, err)
		defer client.Close()

		const line = "reached its limit of unfinished messages"
		t, cfg := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: cluster, Client: client}, mq.QueueConfig{RetryBackoff: time.Hour}
		q, messages := t.Queue(cfg), harness.Numbered(share.PendingMax+5)
		require.NoError(t, q.Send(ctx, messages[6:]...))
		receiver := t.Start(cfg, func(*mq.Message) error { return errors.New("down") })
		t.Elapse(10 * time.Second)
		require.NotContains(t, log.Take(), line)

		require.NoError(t, q.Send(ctx, messages[:6]...))
		t.Elapse(time.Minute)
		require.Equal(t, 1, strings.Count(log.Take(), line))
		requireLimit(t, q.Config().Name, line, queueadmin.LimitUnfinished)
		require.Len(t, listed(t, q.Retrying(ctx)), share.PendingMax)
		receiver.Stop()
		t.Changed(share.PendingMax)(q.RetryAllNow(ctx))
		require.Equal(t, "ready=250005", t.Counts(q))
	})
}
