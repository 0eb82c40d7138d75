package mq

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// withoutLogger runs a cluster and a client that have no Logger. log is what reaches slog.Default.
func withoutLogger(t *testing.T, brokers int, fn func(t *queueTest, log *testlog.Buffer)) {
	var log testlog.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	inBubble(t, 2*time.Hour, func(ctx context.Context, t *testing.T) {
		cluster, err := StartCluster(ctx, ClusterConfig{Brokers: brokers, Servers: 1})
		require.NoError(t, err)
		defer cluster.Close()
		client, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		fn(&queueTest{t, ctx, cluster, client}, &log)
	})
}

func TestJobThatKeepsFailingIsLogged(t *testing.T) {
	withoutLogger(t, 1, func(t *queueTest, log *testlog.Buffer) {
		q := t.queue(JobQueue("mail"))
		defer t.start(JobQueue("mail"), func(m *Message) error {
			if m.ID == "later" {
				return Postpone(10 * time.Second)
			}
			if m.ID == "flaky" && m.Deliveries == 3 {
				return nil
			}
			return errors.New("bad API key")
		}).stop()
		require.NoError(t, q.Send(t.ctx, &Message{ID: "flaky"}, &Message{ID: "later"}))
		t.elapse(70 * time.Second)
		require.Empty(t, log.Take())

		for range 50 {
			require.NoError(t, q.Send(t.ctx, &Message{ID: "broken"}))
		}
		t.elapse(time.Minute)
		require.Regexp(t, `^[^\n]*keeps failing.* id=broken deliveries=4 err="bad API key" "next try"=.*cure=.*\n$`, log.Take())
	})
}

func TestLoggerHearsOfTheFirstFailure(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		var log testlog.Buffer
		logged, _ := t.watched(ClientConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		q := logged.queue(QueueConfig{RetryBackoff: 48 * time.Hour})
		require.NoError(t, q.Send(t.ctx, &Message{}))
		logged.receive(q, 2*time.Second, func(context.Context, *Message) error { return errors.New("no route") })
		require.Contains(t, log.Take(), `deliveries=1 err="no route" "next try"=`+time.Now().Add(48*time.Hour).Format(time.DateOnly))
	})
}

func TestHungHandlerIsLoggedWhenMessagesWait(t *testing.T) {
	for name, c := range map[string]struct {
		cfg   QueueConfig
		lines int
	}{
		"no free handler": {QueueConfig{}, 1},
		"behind its key":  {QueueConfig{Concurrency: 4, OrderByKey: true}, 1},
		"nothing waits":   {QueueConfig{Concurrency: 4}, 0},
		"within its time": {QueueConfig{HandlerTimeout: time.Hour}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withoutLogger(t, 1, func(t *queueTest, log *testlog.Buffer) {
				defer t.start(c.cfg, func(m *Message) error {
					<-m.Context().Done()
					return nil
				}).stop()
				q := t.queue(c.cfg)
				require.NoError(t, q.Send(t.ctx, keyedJob("first", "k")))
				t.elapse(70 * time.Second)
				require.Empty(t, log.Take(), "a long job alone is healthy")

				require.NoError(t, q.Send(t.ctx, keyedJob("second", "k")))
				t.elapse(2 * time.Minute)
				require.Equal(t, c.lines, strings.Count(log.String(), "\n"), log.String())
				require.Equal(t, c.lines, strings.Count(log.String(), `id=first for=2m0s waiting=1 cure="set QueueConfig.HandlerTimeout`))
			})
		})
	}
}

func TestQueueWithoutAReceiverIsListedAndLogged(t *testing.T) {
	withoutLogger(t, 3, func(t *queueTest, log *testlog.Buffer) {
		cfg := JobQueue("mial")
		cfg.Priorities = 2
		misspelt := t.queue(cfg)
		require.NoError(t, misspelt.Send(t.ctx, &Message{}, &Message{Priority: 1}, &Message{Delay: time.Hour}))
		require.NoError(t, misspelt.Close())
		requireListed := func(want ...string) {
			t.Helper()
			infos, err := t.c.Queues(t.ctx)
			require.NoError(t, err)
			var names []string
			for _, info := range infos {
				names = append(names, info.Name)
			}
			require.Equal(t, want, names)
		}
		requireListed("mial") // before the cluster has any group

		// These topics have readers, or are no queue's.
		require.NoError(t, t.queue(QueueConfig{DeadLetters: "dead"}).Declare(t.ctx))
		require.NoError(t, t.queue(JobQueue("events")).Send(t.ctx, &Message{}))
		require.NoError(t, t.c.CommitOffsets(t.ctx, "readers", map[TopicPartition]CommittedOffset{{Topic: "events"}: {}}))
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "plain"}))
		requireListed("mail:eu", "mial")
		_, err := t.c.Queues(t.ctx, "orders")
		require.ErrorIs(t, err, ErrGroupIDNotFound)

		infos, err := t.c.Queues(t.ctx, "mial")
		require.NoError(t, err)
		infos[0].Oldest = 0
		require.Equal(t, QueueInfo{Name: "mial", Topics: []string{"mial"}, Priorities: 2, Ready: 2, Delayed: 1}, infos[0])
		t.elapse(70 * time.Second)
		require.Regexp(t, `^[^\n]*has no receiver.* queue=mial messages=2 .*\n$`, log.Take())

		_, err = t.queue(JobQueue("mial")).Delete(t.ctx)
		require.NoError(t, err)
		requireListed("mail:eu")
	})
}

func TestSenderNeedsNoRightOnItsQueue(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		s.allow("alice", ACLCreate, ACLTopic, "mial")
		s.allow("alice", ACLWrite, ACLTopic, "mial")
		t := &queueTest{tt, ctx, s.Cluster, s.as("alice")}
		q := t.queue(QueueConfig{Name: "mial", Topic: "mial", DuplicateWindow: time.Hour})
		for range 2 {
			require.NoError(t, q.Send(ctx, &Message{}))
			t.elapse(2 * guaranteesCheckAfter)
		}

		s.allow("bob", ACLDescribe, ACLGroup, "mial")
		bob := s.as("bob")
		infos, err := bob.Queues(ctx)
		require.NoError(t, err)
		require.Empty(t, infos, "the name is that of a topic")
		_, err = bob.Queues(ctx, "mial")
		require.ErrorIs(t, err, ErrGroupIDNotFound)

		s.allow("bob", ACLDescribe, ACLTopic, "mial")
		infos, err = bob.Queues(ctx, "mial")
		require.NoError(t, err)
		require.EqualValues(t, 2, infos[0].Ready)
	})
}

func TestGuaranteesOfOnlyTheSenderAreLogged(t *testing.T) {
	withoutLogger(t, 1, func(t *queueTest, log *testlog.Buffer) {
		strict := func(name string) QueueConfig {
			return QueueConfig{Name: name, Topic: name, DuplicateWindow: time.Hour, OrderByKey: true}
		}
		defer t.start(QueueConfig{Name: "early", Topic: "early", OrderByKey: true}, nil).stop()
		for _, name := range []string{"early", "late", "agreed"} {
			require.NoError(t, t.queue(strict(name)).Send(t.ctx, &Message{ID: "1"}))
		}
		t.elapse(5 * time.Second)
		require.Regexp(t, `^[^\n]*DuplicateWindow of queue early does nothing.*\n$`, log.Take())

		defer t.start(QueueConfig{Name: "late", Topic: "late", DuplicateWindow: time.Hour}, nil).stop()
		defer t.start(strict("agreed"), nil).stop()
		t.elapse(time.Minute)
		require.Regexp(t, `^[^\n]*OrderByKey of queue late does nothing.*\n$`, log.Take())
	})
}

func TestReceiverOfAPausedQueueSaysSo(t *testing.T) {
	withoutLogger(t, 1, func(t *queueTest, log *testlog.Buffer) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Pause(t.ctx))
		t.receive(q, time.Second, nil)
		require.Contains(t, log.Take(), "Queue.Resume")
	})
}

func TestTransactionThatHoldsUpAQueueIsLogged(t *testing.T) {
	withoutLogger(t, 1, func(t *queueTest, log *testlog.Buffer) {
		q := t.queue(QueueConfig{})
		defer t.start(QueueConfig{}, nil).stop()
		producer := t.transactional("tx")
		transact := func(d time.Duration) {
			require.NoError(t, producer.Transact(t.ctx, func(tx *Transaction) error {
				defer t.elapse(d)
				return q.SendIn(tx, &Message{})
			}))
		}
		for range 8 {
			transact(3 * time.Second)
		}
		require.Empty(t, log.Take())
		transact(30 * time.Second)
		require.Equal(t, 1, strings.Count(log.Take(), "an open transaction holds up a queue"))
	})
}

func TestDelayedMessagesAreLoggedWhenTheyStayHeldUp(t *testing.T) {
	withoutLogger(t, 3, func(t *queueTest, log *testlog.Buffer) {
		const line = "delayed messages cannot be appended"
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{3}}}))
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Delay: 10 * time.Second}))
		due := time.Now().Add(10 * time.Second)
		require.NoError(t, t.cluster.Kill(3))

		t.elapse(time.Until(due) + 2*time.Second)
		require.NotContains(t, log.Take(), line)
		t.elapse(30 * time.Second)
		require.Equal(t, 1, strings.Count(log.Take(), line))
	})
}

func TestLetterOfAnExpiredJobHasItsLastError(t *testing.T) {
	for name, backoff := range map[string]time.Duration{"in its wait": time.Hour, "fetched ahead": time.Second} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *queueTest) {
				q := t.queue(QueueConfig{DeadLetters: "dead", RetryBackoff: backoff, InFlightMax: 10, LockDuration: time.Minute})
				require.NoError(t, q.Send(t.ctx, &Message{ID: "expires", TTL: 5 * time.Second}, &Message{ID: "slow"}))
				t.receive(q, 12*time.Second, func(_ context.Context, m *Message) error {
					if m.ID == "expires" {
						return errors.New("no route")
					}
					t.pass(8 * time.Second)
					return nil
				})
				letter := t.found(q, "expires")[0]
				require.Equal(t, []any{share.Expired.Message(), "no route", 1}, []any{letter.Cause, letter.Reason, letter.Deliveries})
			})
		})
	}
}

func TestLastErrorOutlastsTheReceiver(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeadLetters: "dead", RetryBackoff: time.Hour})
		require.NoError(t, q.Send(t.ctx, &Message{ID: "x", TTL: 30 * time.Second}))
		t.receive(q, 2*time.Second, func(context.Context, *Message) error { return errors.New("no route") })
		for _, state := range []MessageState{StateRetrying, StateDead} {
			t.elapse(20 * time.Second)
			m := t.found(q, "x")[0]
			require.Equal(t, []any{state, "no route"}, []any{m.State, m.Reason})
		}
	})
}

func TestStopThatWaitsForAJobIsLogged(t *testing.T) {
	withoutLogger(t, 2, func(t *queueTest, log *testlog.Buffer) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{2}}}))
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{}))
		defer t.start(QueueConfig{}, func(*Message) error { return t.c.sleep(t.ctx, 10*time.Second) }).stop()
		require.NoError(t, t.cluster.Stop(t.ctx, 2))
		require.Contains(t, log.Take(), "stop waits for a running job")
	})
}
