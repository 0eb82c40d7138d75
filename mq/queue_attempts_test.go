package mq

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

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// listed returns the messages of a list by their values, each of which must come once.
func (t *queueTest) listed(list iter.Seq2[*ListedMessage, error]) map[string]*ListedMessage {
	t.Helper()
	all := map[string]*ListedMessage{}
	for m, err := range list {
		require.NoError(t, err)
		require.Nil(t, all[string(m.Value)])
		all[string(m.Value)] = m
	}
	return all
}

func (t *queueTest) infoOf(q *Queue) QueueInfo {
	t.Helper()
	info, err := q.Info(t.ctx)
	require.NoError(t, err)
	return info
}

func requireAttemptsFail(t *queueTest, q *Queue, want error) {
	t.Helper()
	_, err := q.RetryAllNow(t.ctx)
	require.ErrorIs(t, err, want)
	require.ErrorIs(t, lastErrorOf(q.Running(t.ctx)), want)
	require.ErrorIs(t, lastErrorOf(q.Retrying(t.ctx)), want)
	requireFindAndCancelFail(t, q, want)
}

func requireFindAndCancelFail(t *queueTest, q *Queue, want error) {
	t.Helper()
	require.ErrorIs(t, lastErrorOf(q.Find(t.ctx, "x")), want)
	_, err := q.Cancel(t.ctx, "x")
	require.ErrorIs(t, err, want)
	_, err = q.CancelListed(t.ctx, "orders:0-0")
	require.ErrorIs(t, err, want)
}

func lastErrorOf(list messageList) (last error) {
	for _, err := range list {
		last = err
	}
	return last
}

func TestRetryNow(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		cfg := QueueConfig{Priorities: 2, RetryBackoff: time.Hour}
		q := t.queue(cfg)
		t.changed(0)(q.RetryAllNow(t.ctx))
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("low"), ID: "7"}, &Message{Value: []byte("high"), Priority: 1}))
		release := make(chan struct{})
		receiver := t.start(cfg, func(m *Message) error {
			if m.Deliveries > 1 {
				<-release
				return errors.New(strings.Repeat("€", 300))
			}
			return errors.New("no route for " + string(m.Value))
		})

		retrying := t.listed(q.Retrying(t.ctx))
		require.Len(t, retrying, 2)
		low, high := retrying["low"], retrying["high"]
		require.Equal(t, []any{"orders:0-0", "7", 1, "no route for low"}, []any{low.Ref, low.ID, low.Deliveries, low.Reason})
		require.WithinDuration(t, time.Now().Add(time.Hour), low.DeliverAt, 2*time.Second)
		require.Equal(t, 1, high.Priority)
		require.Empty(t, t.listed(q.Running(t.ctx)))

		for _, ref := range []string{"", "0-0", ":0-0", "orders:0", "orders:-1-0"} {
			_, err := q.RetryNow(t.ctx, low.Ref, ref)
			require.ErrorIs(t, err, ErrInvalidRequest, ref)
		}
		t.changed(0)(q.RetryNow(t.ctx))
		t.changed(0)(q.RetryNow(t.ctx, "other:0-0", "orders:9-0", "orders:0-9"))
		t.changed(1)(q.RetryNow(t.ctx, high.Ref, high.Ref))
		t.elapse(10 * time.Second) // the lock is renewed meanwhile
		t.changed(0)(q.RetryNow(t.ctx, high.Ref))
		running := t.listed(q.Running(t.ctx))
		require.Len(t, running, 1)
		require.Equal(t, []any{2, "no route for high"}, []any{running["high"].Deliveries, running["high"].Reason})
		require.Equal(t, 10*time.Second, t.infoOf(q).OldestLock.Round(time.Second))

		close(release)
		t.elapse(time.Second)
		require.Equal(t, strings.Repeat("€", 85)+"…", t.listed(q.Retrying(t.ctx))["high"].Reason)

		// It needs no receiver, and outlasts the leader.
		receiver.stop()
		t.restartAll()
		require.Len(t, t.listed(q.Retrying(t.ctx)), 2)
		t.changed(2)(q.RetryAllNow(t.ctx))
		t.restartAll()
		require.ElementsMatch(t, []string{"low/2", "high/3"}, t.receive(q, 5*time.Second, nil))
	})
}

func TestRetryNowRetriesOnceWhileAPartitionHasNoLeader(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1}, {2}}}))
		producer, err := t.c.NewProducer(ProducerConfig{Partitioner: ManualPartitioner})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(t.ctx, &Record{Topic: "orders"}))
		var deliveries atomic.Int32
		cfg := QueueConfig{RetryBackoff: time.Hour}
		defer t.start(cfg, func(*Message) error {
			deliveries.Add(1)
			return errors.New("down")
		}).stop()
		require.NoError(t, t.cluster.Stop(t.ctx, 2))
		t.elapse(10 * time.Second)

		ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
		defer cancel()
		n, err := t.queue(cfg).RetryAllNow(ctx)
		require.Error(t, err)
		require.Equal(t, 1, n)
		require.EqualValues(t, 2, deliveries.Load())
	})
}

func TestDroppedMessagesAreCounted(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, keeps := t.queue(QueueConfig{DeliveriesMax: 2}), t.queue(QueueConfig{Name: "keeps", DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, numbered(3)...))
		t.receive(keeps, 2*time.Second, rejectAll)
		t.receive(q, 5*time.Second, func(_ context.Context, m *Message) error {
			return []error{nil, Reject(nil), errors.New("again")}[m.Offset]
		})
		t.restartAll()
		require.EqualValues(t, 2, t.infoOf(q).Dropped)

		require.NoError(t, q.Send(t.ctx, numbered(4)...))
		_, err := keeps.Purge(t.ctx)
		require.NoError(t, err)
		_, err = t.c.DeleteRecords(t.ctx, "orders", map[int32]int64{0: 7})
		require.NoError(t, err)
		t.receive(q, 2*time.Second, nil)
		require.EqualValues(t, 6, t.infoOf(q).Dropped)
		require.Zero(t, t.infoOf(keeps).Dropped)

		_, err = q.Purge(t.ctx)
		require.NoError(t, err)
		require.Zero(t, t.infoOf(q).Dropped)
	})
}

func TestLimitOfUnfinishedMessagesIsLogged(t *testing.T) {
	if testing.Short() {
		t.Skip("makes 250,000 deliveries")
	}
	var log testlog.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	inBubble(t, 5*time.Minute, func(ctx context.Context, tt *testing.T) {
		cluster, err := StartCluster(ctx, ClusterConfig{Brokers: 1, Servers: 1})
		require.NoError(tt, err)
		defer cluster.Close()
		client, err := cluster.Connect(ctx)
		require.NoError(tt, err)
		defer client.Close()

		const line = "reached its limit of unfinished messages"
		t, cfg := &queueTest{tt, ctx, cluster, client}, QueueConfig{RetryBackoff: time.Hour}
		q, messages := t.queue(cfg), numbered(share.PendingMax+5)
		require.NoError(t, q.Send(ctx, messages[6:]...))
		receiver := t.start(cfg, func(*Message) error { return errors.New("down") })
		t.elapse(10 * time.Second)
		require.NotContains(t, log.Take(), line)

		require.NoError(t, q.Send(ctx, messages[:6]...))
		t.elapse(time.Minute)
		require.Equal(t, 1, strings.Count(log.Take(), line))
		t.requireLimit(q.cfg.Name, line, queueadmin.LimitUnfinished)
		require.Len(t, t.listed(q.Retrying(ctx)), share.PendingMax)
		receiver.stop()
		t.changed(share.PendingMax)(q.RetryAllNow(ctx))
		require.Equal(t, "ready=250005", t.counts(q))
	})
}

func FuzzAttemptRef(f *testing.F) {
	f.Add("mail:0-17")
	f.Add("a-1:2147483648-0")
	f.Fuzz(func(t *testing.T, ref string) {
		chosen, err := parseAttemptRefs([]string{ref})
		require.Equal(t, err == nil, len(chosen) == 1, "an empty choice would mean all messages")
		for topic, partitions := range chosen {
			for partition, offsets := range partitions {
				again, err := parseAttemptRefs([]string{topic + ":" + refOf(partition, offsets[0])})
				require.NoError(t, err)
				require.Equal(t, chosen, again)
			}
		}
	})
}
