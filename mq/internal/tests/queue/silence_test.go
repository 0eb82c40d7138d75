//go:build integration

package queue_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// withoutLogger runs a cluster and a client that have no Logger. log is what reaches slog.Default.
func withoutLogger(t *testing.T, brokers int, fn func(t *harness.QueueTest, log *testlog.Buffer)) {
	var log testlog.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	harness.InBubble(t, 2*time.Hour, func(ctx context.Context, t *testing.T) {
		cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: brokers, Servers: 1})
		require.NoError(t, err)
		defer cluster.Close()
		client, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		fn(&harness.QueueTest{T: t, Ctx: ctx, Cluster: cluster, Client: client}, &log)
	})
}

func TestJobThatKeepsFailingIsLogged(t *testing.T) {
	withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
		q := t.Queue(mq.JobQueue("mail"))
		defer t.Start(mq.JobQueue("mail"), func(m *mq.Message) error {
			if m.ID == "later" {
				return mq.Postpone(10 * time.Second)
			}
			if m.ID == "flaky" && m.Deliveries == 3 {
				return nil
			}
			return errors.New("bad API key")
		}).Stop()
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "flaky"}, &mq.Message{ID: "later"}))
		t.Elapse(70 * time.Second)
		require.Empty(t, log.Take())

		for range 50 {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "broken"}))
		}
		t.Elapse(time.Minute)
		require.Regexp(t, `^[^\n]*keeps failing.* id=broken deliveries=4 err="bad API key" "next try"=.*cure=.*\n$`, log.Take())
	})
}

func TestLoggerHearsOfTheFirstFailure(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		var log testlog.Buffer
		logged, _ := t.Watched(mq.ClientConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		q := logged.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		logged.Receive(q, 2*time.Second, func(context.Context, *mq.Message) error { return mq.RetryAfter(48*time.Hour, errors.New("no route")) })
		require.Contains(t, log.Take(), `deliveries=1 err="no route" "next try"=`+time.Now().Add(48*time.Hour).Format(time.DateOnly))
	})
}

func TestHungHandlerIsLoggedWhenMessagesWait(t *testing.T) {
	for name, c := range map[string]struct {
		cfg   mq.QueueConfig
		lines int
	}{
		"no free handler": {mq.QueueConfig{}, 1},
		"behind its key":  {mq.QueueConfig{Concurrency: 4, OrderByKey: true}, 1},
		"nothing waits":   {mq.QueueConfig{Concurrency: 4}, 0},
		"within its time": {mq.QueueConfig{HandlerTimeout: time.Hour}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
				defer t.Start(c.cfg, func(m *mq.Message) error {
					<-m.Context().Done()
					return nil
				}).Stop()
				q := t.Queue(c.cfg)
				require.NoError(t, q.Send(t.Ctx, keyedJob("first", "k")))
				t.Elapse(70 * time.Second)
				require.Empty(t, log.Take(), "a long job alone is healthy")

				require.NoError(t, q.Send(t.Ctx, keyedJob("second", "k")))
				t.Elapse(2 * time.Minute)
				require.Equal(t, c.lines, strings.Count(log.String(), "\n"), log.String())
				require.Equal(t, c.lines, strings.Count(log.String(), `id=first for=2m0s waiting=1 cure="set QueueConfig.HandlerTimeout`))
			})
		})
	}
}

func TestQueueWithoutAReceiverIsListedAndLogged(t *testing.T) {
	withoutLogger(t, 3, func(t *harness.QueueTest, log *testlog.Buffer) {
		cfg := mq.JobQueue("mial")
		cfg.Priorities = 2
		misspelt := t.Queue(cfg)
		require.NoError(t, misspelt.Send(t.Ctx, &mq.Message{}, &mq.Message{Priority: 1}, &mq.Message{Delay: time.Hour}))
		require.NoError(t, misspelt.Close())
		requireListed := func(want ...string) {
			t.Helper()
			infos, err := t.Client.Queues(t.Ctx)
			require.NoError(t, err)
			var names []string
			for _, info := range infos {
				names = append(names, info.Name)
			}
			require.Equal(t, want, names)
		}
		requireListed("mial") // before the cluster has any group

		// These topics have readers, or are no queue's.
		require.NoError(t, t.Queue(mq.QueueConfig{DeadLetters: "dead"}).Declare(t.Ctx))
		require.NoError(t, t.Queue(mq.JobQueue("events")).Send(t.Ctx, &mq.Message{}))
		require.NoError(t, t.Client.CommitOffsets(t.Ctx, "readers", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "events"}: {}}))
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "plain"}))
		requireListed("mail:eu", "mial")
		_, err := t.Client.Queues(t.Ctx, "orders")
		require.ErrorIs(t, err, mq.ErrGroupIDNotFound)

		infos, err := t.Client.Queues(t.Ctx, "mial")
		require.NoError(t, err)
		infos[0].Oldest = 0
		require.Equal(t, mq.QueueInfo{Name: "mial", Topics: []string{"mial"}, Priorities: 2, Ready: 2, Delayed: 1}, infos[0])
		t.Elapse(70 * time.Second)
		require.Regexp(t, `^[^\n]*has no receiver.* queue=mial messages=2 .*\n$`, log.Take())

		_, err = t.Queue(mq.JobQueue("mial")).Delete(t.Ctx)
		require.NoError(t, err)
		requireListed("mail:eu")
	})
}

func TestSenderDeclaresItsGuarantees(t *testing.T) {
	withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
		plain := mq.JobQueue("payments")
		strict := plain
		strict.DuplicateWindow = time.Hour
		sendTwice := func(cfg mq.QueueConfig, id string) {
			require.NoError(t, t.Queue(cfg).Send(t.Ctx, &mq.Message{ID: id}, &mq.Message{ID: id}))
		}

		sendTwice(strict, "17")
		require.NoError(t, t.Queue(plain).Declare(t.Ctx))
		require.Len(t, t.Receive(t.Queue(plain), 5*time.Second, nil), 1)
		require.Empty(t, log.Take())

		// Once workers have asked for the window too, a declaration without it ends it.
		require.Empty(t, t.Receive(t.Queue(strict), 5*time.Second, nil))
		require.NoError(t, t.Queue(plain).Declare(t.Ctx))
		sendTwice(plain, "18")
		require.Len(t, t.Receive(t.Queue(plain), 5*time.Second, nil), 2)
	})
}

func TestSenderNeedsNoRightToDeclareItsGuarantees(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		cfg := mq.JobQueue("payments")
		require.NoError(t, harness.Must(s.Admin.NewQueue(cfg)).Declare(ctx))
		s.Allow("bob", mq.ACLAll, mq.ACLTopic, "payments")
		s.Allow("bob", mq.ACLDescribeConfigs, mq.ACLGroup, "payments")
		cfg.DuplicateWindow = time.Hour
		sender := harness.Must(s.As("bob").NewQueue(cfg))
		require.NoError(t, sender.Send(ctx, twice("a")...))
		require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, s.Admin, "payments"))
	})
}

func TestReceiverOfAPausedQueueSaysSo(t *testing.T) {
	withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Pause(t.Ctx))
		t.Receive(q, time.Second, nil)
		require.Contains(t, log.Take(), "Queue.Resume")
	})
}

func TestTransactionThatHoldsUpAQueueIsLogged(t *testing.T) {
	withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
		q := t.Queue(mq.QueueConfig{})
		defer t.Start(mq.QueueConfig{}, nil).Stop()
		producer := t.Transactional("tx")
		transact := func(d time.Duration) {
			require.NoError(t, producer.Transact(t.Ctx, func(tx *mq.Transaction) error {
				defer t.Elapse(d)
				return q.SendIn(tx, &mq.Message{})
			}))
		}
		for range 8 {
			transact(3 * time.Second)
		}
		require.Empty(t, log.Take())
		transact(30 * time.Second)
		require.Equal(t, 1, strings.Count(log.Take(), "an open transaction blocks a queue"))
	})
}

func TestDelayedMessagesAreLoggedWhenTheyStayHeldUp(t *testing.T) {
	withoutLogger(t, 3, func(t *harness.QueueTest, log *testlog.Buffer) {
		const line = "delayed messages cannot be appended"
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{3}}}))
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Delay: 10 * time.Second}))
		due := time.Now().Add(10 * time.Second)
		require.NoError(t, t.Cluster.Kill(3))

		t.Elapse(time.Until(due) + 2*time.Second)
		require.NotContains(t, log.Take(), line)
		t.Elapse(30 * time.Second)
		require.Equal(t, 1, strings.Count(log.Take(), line))
	})
}

func TestLetterOfAnExpiredJobHasItsLastError(t *testing.T) {
	for name, backoff := range map[string]time.Duration{"in its wait": time.Hour, "fetched ahead": time.Second} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				q := t.Queue(mq.QueueConfig{DeadLetters: "dead", RetryBackoff: backoff, InFlightMax: 10, LockDuration: time.Minute})
				require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "expires", TTL: 5 * time.Second}, &mq.Message{ID: "slow"}))
				t.Receive(q, 12*time.Second, func(_ context.Context, m *mq.Message) error {
					if m.ID == "expires" {
						return errors.New("no route")
					}
					t.Pass(8 * time.Second)
					return nil
				})
				letter := found(t, q, "expires")[0]
				require.Equal(t, []any{share.Expired.Message(), "no route", 1}, []any{letter.Cause, letter.Reason, letter.Deliveries})
			})
		})
	}
}

func TestLastErrorOutlastsTheReceiverAndTheLeader(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead", RetryBackoff: time.Hour})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "x", TTL: 30 * time.Second}))
		t.Receive(q, 2*time.Second, func(context.Context, *mq.Message) error { return errors.New("no route") })
		killLeader(t, "orders")
		for _, state := range []mq.MessageState{mq.StateRetrying, mq.StateDead} {
			t.Elapse(20 * time.Second)
			m := found(t, q, "x")[0]
			require.Equal(t, []any{state, "no route"}, []any{m.State, m.Reason})
		}
	})
}

func TestStopThatWaitsForAJobIsLogged(t *testing.T) {
	withoutLogger(t, 2, func(t *harness.QueueTest, log *testlog.Buffer) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{2}}}))
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{}))
		defer t.Start(mq.QueueConfig{}, func(*mq.Message) error { return retry.Sleep(t.Ctx, 10*time.Second) }).Stop()
		require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
		require.Contains(t, log.Take(), "stop waits for a running job")
	})
}

func TestSenderThatExitsAtOnceIsWarned(t *testing.T) {
	withoutLogger(t, 1, func(t *harness.QueueTest, log *testlog.Buffer) {
		t.Start(mq.JobQueue("mail"), nil).Stop() // as during a deploy
		for want, cfg := range map[string]mq.QueueConfig{
			`^$`:                                    mq.JobQueue("mail"),
			`^.*has no receiver.* queue=mial .*\n$`: mq.JobQueue("mial"),
		} {
			for _, exit := range []func(*mq.Client) error{(*mq.Client).Close, func(c *mq.Client) error { return c.Shutdown(t.Ctx) }} {
				sender, err := t.Cluster.Connect(t.Ctx)
				require.NoError(t, err)
				q, err := sender.NewQueue(cfg)
				require.NoError(t, err)
				require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "1"}))
				require.NoError(t, exit(sender))
				require.Regexp(t, want, log.Take())
			}
		}
	})
}
