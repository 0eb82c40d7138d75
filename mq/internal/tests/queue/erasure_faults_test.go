//go:build integration

package queue_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// stopWalkAt returns when a walk is about to create a topic's file whose name has a suffix.
func (t *erasureTest) stopWalkAt(topic, suffix string) (resume func()) {
	id := t.TopicID(topic)
	reached, resumed := make(chan struct{}), make(chan struct{})
	var once sync.Once
	t.beforeChange.Store(new(func(op vfs.Op) {
		if op.Kind == vfs.OpCreate && strings.Contains(op.Name, base64.RawURLEncoding.EncodeToString(id[:])) && strings.HasSuffix(op.Name, suffix) {
			once.Do(func() {
				close(reached)
				<-resumed
			})
		}
	}))
	select {
	case <-reached:
	case <-time.After(10 * time.Minute):
		t.Fatal("no walk has come so far")
	}
	return func() { close(resumed) }
}

// The walk has asked the coordinators for the last time, and writes the checkpoint that precedes its swap.
func TestQueueThatIsDeclaredDuringASwapLosesNoJobThatItHasBegun(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, &mq.Message{Key: []byte("suspended"), Value: []byte("first")}, &mq.Message{Value: []byte("second")})
		require.Len(t, t.Receive(q, 170*time.Second, postponeSuspended), 2)

		resume := t.stopWalkAt("mail", "state.tmp")
		time.AfterFunc(2*time.Second, resume)
		audit := t.Queue(mq.EventQueue("audit", "mail"))
		begun := t.Receive(audit, 10*time.Second, func(context.Context, *mq.Message) error { return mq.Postpone(time.Hour) })
		require.Contains(t, begun, "first/1")

		t.Changed(len(begun))(audit.RetryAllNow(t.Ctx))
		require.ElementsMatch(t, begun, t.Receive(audit, time.Minute, nil))
	})
}

// endInEmptyBatches leaves the topics mail and dlq.mail with one record each, and an emptied last batch.
func (t *erasureTest) endInEmptyBatches() {
	q := t.Queue(mq.JobQueue("mail"))
	t.send(q, &mq.Message{Key: []byte("suspended"), Value: []byte("waiting")})
	require.Len(t, t.Receive(q, 10*time.Second, postponeSuspended), 1)
	for _, value := range []string{"open", "erased@example.com"} {
		t.send(q, withValues(value)...)
		require.Len(t, t.Receive(q, 10*time.Second, harness.RejectAll), 1)
	}
	t.drop(q, "erased@example.com")
	t.restartAfter(time.Hour)
	t.requireErased("erased@example.com")
}

func TestReadersPassAnEmptyLastBatch(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		t.endInEmptyBatches()
		ctx, cancel := context.WithTimeout(t.Ctx, time.Minute)
		defer cancel()
		consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Group: "audit", Topics: []string{"mail", "dlq.mail"}}))
		defer consumer.Close()
		var values []string
		ended := make(chan error)
		go func() {
			ended <- consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
				values = append(values, string(r.Value))
				return nil
			})
		}()
		t.Elapse(10 * time.Second)
		require.NoError(t, consumer.Sync(ctx))
		lags := harness.Must(consumer.Lag(ctx))
		require.Equal(t, map[mq.TopicPartition]int64{{Topic: "mail"}: 0, {Topic: "dlq.mail"}: 0}, lags)
		require.NoError(t, t.Client.WaitIdle(ctx))
		cancel()
		<-ended
		require.ElementsMatch(t, []string{"waiting", "open"}, values)

		alerts := t.Queue(mq.EventQueue("alerts", "dlq.mail"))
		require.NoError(t, alerts.Declare(t.Ctx))
		require.EqualValues(t, 1, t.InfoOf(alerts).Unfinished())
		require.Equal(t, []string{"open/1"}, t.Receive(alerts, 10*time.Second, nil))
		require.Zero(t, t.InfoOf(alerts).Unfinished())
	})
}

func TestBackupOfLogsThatEndInEmptyBatches(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		t.endInEmptyBatches()
		var archive bytes.Buffer
		harness.Must(backup.Write(t.Ctx, t.Client, &archive, backup.Config{}))
		t.cfg.DataDir, t.cfg.Servers = "restored", 3
		harness.Must(backup.Restore(t.Ctx, &archive, backup.RestoreConfig{DataDir: t.cfg.DataDir, FS: t.cfg.FS, Nodes: 3}))
		t.restartAfter(time.Minute)

		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, withValues("new")...)
		require.Equal(t, []string{"new/1"}, t.Receive(q, 10*time.Second, harness.RejectAll))
		t.restartAfter(time.Minute)
		q = t.Queue(mq.JobQueue("mail"))
		t.Redrive(q, 2)
		t.Changed(1)(q.RetryAllNow(t.Ctx))
		require.ElementsMatch(t, []string{"waiting/1", "open/1", "new/1"}, t.Receive(q, 10*time.Second, nil))
	})
}

func TestMarksOfADeletedTopicRemoveNoNewLetter(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		t.endInEmptyBatches()
		require.NoError(t, t.Client.DeleteTopics(t.Ctx, "dlq.mail"))
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, withValues("a", "b", "c")...)
		require.Len(t, t.Receive(q, time.Minute, harness.RejectAll), 3)

		t.restartAfter(week)
		t.Redrive(t.Queue(mq.JobQueue("mail")), 3)
	})
}

//ci:race
func TestOpenTransactionOutlastsAWalk(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, &mq.Message{Key: []byte("suspended")}, &mq.Message{Value: []byte("erased@example.com")})
		require.Len(t, t.Receive(q, 160*time.Second, postponeSuspended), 2)
		require.NoError(t, t.Transactional("orders").Transact(t.Ctx, func(tx *mq.Transaction) error {
			err := q.SendIn(tx, &mq.Message{Value: []byte("inside")}, &mq.Message{Value: []byte("delayed"), Delay: time.Second})
			t.Elapse(time.Second)
			t.send(q, withValues("behind")...)
			require.Empty(t, t.Receive(q, 45*time.Second, nil))
			return err
		}))
		require.NotEqualValues(t, 1, t.Records("mail")[1].Offset, "the walk has come")
		t.RestartAll()
		require.ElementsMatch(t, []string{"inside/1", "behind/1", "delayed/1"}, t.Receive(q, time.Minute, nil))
	})
}

// All messages have one date and one key. The rewrite takes several slices, and a broker dies at each few writes.
func TestRewriteSurvivesKills(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		cfg := mq.JobQueue("mail")
		cfg.OrderByKey = true
		q := t.Queue(cfg)
		date := time.Now().Add(2 * week)
		job := func(id string) *mq.Message {
			return &mq.Message{ID: id, Key: []byte("k"), Value: []byte(id), DeliverAt: date, Headers: []mq.Header{{Key: "p", Value: harness.Noise(200_000)}}}
		}
		var want []string
		for i := range 80 {
			t.send(q, job(fmt.Sprint(i)))
			want = append(want, fmt.Sprint(i, "/1"))
		}
		t.send(q, job("erased@example.com"))
		t.Changed(1)(q.Cancel(t.Ctx, "erased@example.com"))
		for _, value := range []string{"replaced@example.com", "latest"} {
			t.send(q, &mq.Message{ID: "named", Replace: true, Value: []byte(value), DeliverAt: date})
		}
		aborted := errors.New("aborted")
		for value, outcome := range map[string]error{"committed": nil, "aborted@example.com": aborted} {
			require.ErrorIs(t, t.Transactional(value[:3]).Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, q.SendIn(tx, &mq.Message{Value: []byte(value), DeliverAt: date}))
				t.Elapse(time.Second)
				return outcome
			}), outcome)
		}
		t.Elapse(10 * time.Second)

		t.Client.Close()
		require.NoError(t, t.Cluster.Shutdown(t.Ctx))
		t.Elapse(week)
		t.start()
		id := t.TopicID("__delayed_messages")
		moving := make(chan struct{}, 1)
		t.beforeChange.Store(new(func(op vfs.Op) {
			if op.Kind == vfs.OpWrite && op.Len > 200_000 && strings.Contains(op.Name, base64.RawURLEncoding.EncodeToString(id[:])) {
				select {
				case moving <- struct{}{}:
				default:
				}
			}
		}))
		for round := range 3 {
			select {
			case <-moving:
			case <-time.After(5 * time.Minute):
				t.Fatalf("no move in round %d", round)
			}
			t.RestartAll()
			t.Elapse(10 * time.Second)
			select {
			case <-moving:
			default:
			}
		}
		t.Elapse(10 * time.Minute)
		t.requireErased("@example.com")

		t.restartAfter(time.Until(date) - 11*time.Minute)
		got := t.Receive(t.Queue(cfg), 2*time.Minute, func(context.Context, *mq.Message) error {
			require.WithinRange(t, time.Now(), date, date.Add(time.Minute))
			return nil
		})
		require.ElementsMatch(t, append(slices.Clone(want), "latest/1", "committed/1"), got)
		require.Equal(t, want, slices.DeleteFunc(got, func(value string) bool { return !slices.Contains(want, value) }))
	})
}

func TestHealthSaysThatErasureIsLate(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		for _, id := range []string{"kept", "erased@example.com"} {
			t.send(q, &mq.Message{ID: id, Key: []byte("k"), Delay: year})
		}
		t.Changed(1)(q.Cancel(t.Ctx, "erased@example.com"))
		t.disk.SetCapacity(t.disk.Used() + 30<<20)
		t.restartAfter(week)
		require.Contains(t, strings.Join(t.Cluster.HealthDetails(), "\n"), "erasure is late")

		t.disk.SetCapacity(1 << 40)
		t.Elapse(10 * time.Minute)
		require.NotContains(t, strings.Join(t.Cluster.HealthDetails(), "\n"), "erasure is late")
		t.requireErased("erased@example.com")
		require.EqualValues(t, 1, t.InfoOf(t.Queue(mq.JobQueue("mail"))).Delayed)
	})
}

// Broker 1 has removed the dropped letters that it then loses, and new ones take their offsets under the old marks.
func TestWalkAfterAnUncleanElectionRemovesNoNewLetter(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		configs := map[string]string{"min.insync.replicas": "1", share.KeyDeleteLetters: "true", share.KeyOwned: "true"}
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "dlq.mail", Assignment: [][]int32{{1, 2}}, Configs: configs}))
		q := t.Queue(mq.JobQueue("mail"))
		want := sendLetters(t.QueueTest, q, "kept", 1)
		loseTail(t.QueueTest, "dlq.mail", func() {
			sendLetters(t.QueueTest, q, "lost", 3)
			t.drop(q, "lost0", "lost1", "lost2")
			t.Elapse(4 * time.Minute)
			require.Len(t, t.Records("dlq.mail"), 1)
		})
		want = append(want, sendLetters(t.QueueTest, q, "new", 2)...)
		t.Elapse(10 * time.Minute)

		require.NoError(t, t.Client.ElectLeaders(t.Ctx, mq.ElectPreferred, mq.TopicPartition{Topic: "dlq.mail"}))
		t.Elapse(time.Minute)
		t.Redrive(q, 3)
		require.ElementsMatch(t, want, t.Receive(q, 10*time.Second, nil))
	})
}

// beginLateQueue has broker 1 remove the job "second", and then lets a new queue begin its work on broker 2. It returns
// that queue's deliveries, and their retries after broker 1 has come to lead again.
func (t *erasureTest) beginLateQueue(missesWalk bool) (audit *mq.Queue, begun, retried []string) {
	configs := map[string]string{"min.insync.replicas": "1"}
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "mail", Assignment: [][]int32{{1, 2}}, Configs: configs}))
	q := t.Queue(mq.JobQueue("mail"))
	t.send(q, &mq.Message{Key: []byte("suspended"), Value: []byte("first")}, &mq.Message{Value: []byte("second")})
	require.Len(t, t.Receive(q, time.Minute, postponeSuspended), 2)

	if missesWalk {
		require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
	}
	t.Elapse(3 * time.Minute)
	require.Len(t, t.Records("mail"), 1)
	if missesWalk {
		require.NoError(t, t.Cluster.Restart(t.Ctx, 2))
		t.Pass(2 * time.Second) // it joins the ISR, and has yet to ask for the gaps
	}

	require.NoError(t, t.Cluster.Stop(t.Ctx, 1))
	audit = t.Queue(mq.EventQueue("audit", "mail"))
	begun = t.Receive(audit, 10*time.Second, func(context.Context, *mq.Message) error { return mq.Postpone(time.Hour) })

	require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
	t.Elapse(time.Minute)
	require.NoError(t, t.Client.ElectLeaders(t.Ctx, mq.ElectPreferred, mq.TopicPartition{Topic: "mail"}))
	t.Changed(len(begun))(audit.RetryAllNow(t.Ctx))
	return audit, begun, t.Receive(audit, time.Minute, nil)
}

func TestLateQueueGetsNoJobThatTheLastLeaderHasRemoved(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		const missesWalk = false
		audit, begun, retried := t.beginLateQueue(missesWalk)
		require.Equal(t, []string{"first/1"}, begun)
		require.Equal(t, begun, retried)
		require.Zero(t, t.InfoOf(audit).Dropped)
	})
}

func TestRetryOfARemovedJobCountsAsDropped(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		const missesWalk = true
		audit, begun, retried := t.beginLateQueue(missesWalk)
		require.ElementsMatch(t, []string{"first/1", "second/1"}, begun)
		require.Equal(t, []string{"first/1"}, retried)
		require.EqualValues(t, 1, t.InfoOf(audit).Dropped)
	})
}
