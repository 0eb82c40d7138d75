//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func found(t *harness.QueueTest, q *mq.Queue, id string) (all []*mq.ListedMessage) {
	t.Helper()
	for m, err := range q.Find(t.Ctx, id) {
		require.NoError(t, err)
		require.Equal(t, id, m.ID)
		all = append(all, m)
	}
	return all
}

// states returns the states of the messages with an ID.
func states(t *harness.QueueTest, q *mq.Queue, id string) string {
	t.Helper()
	var states []string
	for _, m := range found(t, q, id) {
		states = append(states, string(m.State))
	}
	return strings.Join(states, " ")
}

// killLeader kills the leader of a topic's first partition.
func killLeader(t *harness.QueueTest, topic string) {
	info, err := t.Client.DescribeTopic(t.Ctx, topic)
	require.NoError(t, err)
	require.NoError(t, t.Cluster.Kill(info.Partitions[0].Leader))
}

func keyedJob(id, key string) *mq.Message {
	return &mq.Message{ID: id, Key: []byte(key), Value: []byte(id)}
}

func TestFindAndCancelInEachState(t *testing.T) {
	for _, durable := range []bool{false, true} {
		for _, kill := range []string{"never", "before", "after"} {
			t.Run(fmt.Sprintf("durable=%t,kill=%s", durable, kill), func(t *testing.T) {
				harness.WithQueues(t, 3, func(t *harness.QueueTest) { findAndCancelInEachState(t, durable, kill) })
			})
		}
	}
}

func findAndCancelInEachState(t *harness.QueueTest, durable bool, kill string) {
	cfg := mq.QueueConfig{Priorities: 2, OrderByKey: true, DeadLetters: "dead", RetryBackoff: time.Hour, LockDuration: time.Minute, DurableLocks: durable}
	q := t.Queue(cfg)
	audit := t.Queue(queueseam.Bare(mq.QueueConfig{Name: "audit"}))
	require.NoError(t, audit.Declare(t.Ctx))
	require.NoError(t, q.Send(t.Ctx, keyedJob("done", "a"), keyedJob("dead", "b"), keyedJob("retrying", "c")))
	causes := make(chan error, 2)
	receiver := t.Start(cfg, func(m *mq.Message) error {
		if m.ID == "running" {
			<-m.Context().Done()
			causes <- context.Cause(m.Context())
		}
		return map[string]error{"dead": mq.Reject(errors.New("no address")), "retrying": errors.New("no route"), "running": mq.Reject(nil)}[m.ID]
	})
	require.NoError(t, q.Send(t.Ctx, keyedJob("running", "d"), keyedJob("blocked", "d"), keyedJob("kept", "d")))
	t.Elapse(2 * time.Second)
	require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "ready", Value: []byte("ready"), Priority: 1}))
	require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "delayed", Value: []byte("delayed"), Priority: 1, Delay: 30 * time.Second}))
	t.Elapse(2 * time.Second)

	retrying := found(t, q, "retrying")[0]
	require.Equal(t, []any{1, "no route", "orders:0-2"}, []any{retrying.Deliveries, retrying.Reason, retrying.Ref})
	require.WithinRange(t, retrying.DeliverAt, time.Now().Add(47*time.Minute), time.Now().Add(time.Hour))
	require.Equal(t, "no address", found(t, t.Queue(queueseam.Bare(mq.QueueConfig{})), "dead")[0].Reason, "the topic of letters is the stored one")
	require.Zero(t, found(t, q, "ready")[0].DeliverAt)

	if kill == "before" {
		killLeader(t, "orders")
	}
	for _, state := range []string{"delayed", "ready", "blocked", "retrying", "running"} {
		awaitsReclaim := kill == "before" && (state == "running" || state == "blocked")
		if awaitsReclaim {
			require.Contains(t, []string{state, "ready"}, states(t, q, state))
		} else {
			require.Equal(t, state, states(t, q, state))
		}
		t.Changed(1)(q.Cancel(t.Ctx, state))
	}
	if kill == "after" {
		killLeader(t, "orders")
	}
	t.Elapse(5 * time.Second)
	require.Len(t, causes, 1)
	require.ErrorIs(t, <-causes, mq.ErrCancelled)

	t.Elapse(30 * time.Second)
	for _, id := range []string{"delayed", "ready", "blocked", "retrying", "running", "done", "unknown"} {
		require.Empty(t, states(t, q, id), id)
		_, err := q.Cancel(t.Ctx, id)
		require.ErrorIs(t, err, mq.ErrNoMessage)
	}
	require.Equal(t, "dead", states(t, q, "dead"))
	_, err := q.Cancel(t.Ctx, "dead")
	require.ErrorContains(t, err, "drop its dead letter")

	receiver.Stop()
	require.Equal(t, strings.Fields("done dead retrying running kept"), receiver.Take())
	require.Equal(t, "dead=1", t.Counts(q))
	require.Len(t, t.Receive(audit, 10*time.Second, nil), 8, "another queue gets them all")
}

func TestCancelledHandlerKeepsItsKeyUntilItReturns(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		cfg := mq.QueueConfig{OrderByKey: true, Concurrency: 3, LockDuration: 10 * time.Second}
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, keyedJob("first", "a"), keyedJob("second", "a"), keyedJob("beside", "b")))
		held, release := context.WithCancel(t.Ctx)
		causes := make(chan string, 4)
		receiver := t.Start(cfg, func(m *mq.Message) error {
			<-held.Done()
			causes <- fmt.Sprint(m.ID, " ", context.Cause(m.Context()))
			return m.Context().Err()
		})
		defer receiver.Stop()
		defer release()

		t.Changed(1)(q.Cancel(t.Ctx, "first"))
		killLeader(t, "orders")
		t.Elapse(30 * time.Second)
		t.Changed(0)(q.Cancel(t.Ctx, "first"))
		require.Equal(t, []string{"cancelled", "blocked", "running"}, []string{states(t, q, "first"), states(t, q, "second"), states(t, q, "beside")})

		release()
		t.Elapse(5 * time.Second)
		require.Len(t, causes, 3)
		require.ElementsMatch(t, []string{"first " + mq.ErrCancelled.Error(), "second <nil>", "beside <nil>"}, []string{<-causes, <-causes, <-causes})
	})
}

func TestCancelledMessageNeedsNoSettle(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Credit: 1})
		require.NoError(t, q.Send(t.Ctx, keyedJob("first", "a"), keyedJob("second", "a")))
		var first *mq.Message
		for m, err := range q.Messages(t.Ctx) {
			require.NoError(t, err)
			if first != nil {
				require.Equal(t, "second", m.ID)
				break
			}
			first = m
			t.Changed(1)(q.Cancel(t.Ctx, "first"))
		}
		require.NoError(t, t.Ctx.Err())
		require.ErrorIs(t, context.Cause(first.Context()), mq.ErrCancelled)
	})
}

func TestCancelTakesEveryMessageWithTheID(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const id = "\xff <b>"
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 3}))
		q := t.Queue(harness.Only("mine"))
		messages := []*mq.Message{{ID: id, Subject: "foreign"}, {ID: "other", Subject: "mine"}, {ID: "other", Subject: "mine", Delay: time.Minute}}
		for i := range 2600 { // several pages of each kind
			messages = append(messages, &mq.Message{ID: id, Subject: "mine", Key: []byte(strconv.Itoa(i)), Delay: time.Duration(i%2) * time.Minute})
		}
		require.NoError(t, q.Send(t.Ctx, messages...))

		require.Len(t, found(t, q, id), 2600)
		for range q.Find(t.Ctx, id) {
			break
		}
		_, err := q.Cancel(t.Ctx, "")
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
		t.Changed(2600)(q.Cancel(t.Ctx, id))
		t.RestartAll()
		require.Len(t, t.Receive(q, 70*time.Second, nil), 2)
	})
}

func TestCancelFollowsAMessageThatBecomesDue(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		for i := range 20 {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "x", Delay: 10 * time.Millisecond}))
			t.Pass(time.Duration(i) * time.Millisecond)
			t.Changed(1)(q.Cancel(t.Ctx, "x"))
		}
		require.Empty(t, t.Receive(q, 5*time.Second, nil))
	})
}

func TestFindAndCancelInAThinnedLog(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		cfg := mq.JobQueue("mail")
		cfg.DuplicateWindow = time.Second
		q := t.thinnedQueue(cfg)
		t.sendNumbered(q, 300)
		t.Receive(q, time.Minute, func(_ context.Context, m *mq.Message) error {
			if m.ID == "5" || m.ID == "177" {
				return mq.Postpone(month)
			}
			return nil
		})
		require.Less(t, len(t.Records("mail")), 100)

		require.Empty(t, states(t.QueueTest, q, "176"))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "177"}, &mq.Message{ID: "177"}))
		require.Equal(t, "retrying ready ready", states(t.QueueTest, q, "177"))
		t.Changed(2)(q.Cancel(t.Ctx, "177")) // the last is a duplicate
		t.Changed(0)(q.CancelListed(t.Ctx, "mail:0-1", "mail:0-100"))
		require.Equal(t, "retrying=1", t.Counts(q))
	})
}

func TestCancelSaysWhyItCannot(t *testing.T) {
	refused := func(t *harness.QueueTest, q *mq.Queue, cancelled int, why string) {
		t.Helper()
		n, err := q.Cancel(t.Ctx, "x")
		require.ErrorIs(t, err, mq.ErrInvalidRecordState)
		require.ErrorContains(t, err, why)
		require.Equal(t, cancelled, n)
	}
	t.Run("transaction", func(t *testing.T) {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := t.Queue(mq.QueueConfig{})
			producer := t.Transactional("tx")
			require.NoError(t, producer.Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, q.SendIn(tx, &mq.Message{ID: "x"}, &mq.Message{ID: "x", Delay: time.Second}))
				t.Elapse(time.Second)
				require.Equal(t, "delayed blocked", states(t, q, "x"))
				refused(t, q, 1, "open transaction")
				return nil
			}))
			t.Changed(1)(q.Cancel(t.Ctx, "x"))
			require.Empty(t, t.Receive(q, 5*time.Second, nil))
		})
	})

	// Only the first and the last message have the ID.
	backlog := func(t *harness.QueueTest, cfg mq.QueueConfig, n int) *mq.Queue {
		messages := harness.Numbered(n)
		for _, m := range messages {
			m.Key = []byte("k")
		}
		messages[0].ID = "x"
		messages[n-1].ID = "x"
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, messages...))
		return q
	}
	t.Run("busy key", func(t *testing.T) {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := backlog(t, mq.QueueConfig{OrderByKey: true}, 10_010)
			require.NoError(t, q.Declare(t.Ctx))
			refused(t, q, 1, "behind its key")
			require.Equal(t, "blocked", states(t, q, "x"))
		})
	})
	t.Run("limit", func(t *testing.T) {
		if testing.Short() {
			t.Skip("sends 250,000 messages")
		}
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := backlog(t, mq.QueueConfig{}, share.PendingMax+1)
			refused(t, q, 1, "first 250000")
			t.Changed(1)(q.Cancel(t.Ctx, "x")) // it has moved up by one
			require.EqualValues(t, share.PendingMax-1, t.InfoOf(q).Ready)
		})
	})
}

func TestJobOfADeadReceiverDoesNotStayRunning(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.QueueConfig{LockDuration: time.Minute}
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "x"}))
		receiver := t.Start(cfg, func(m *mq.Message) error {
			<-m.Context().Done()
			return nil
		})
		require.NoError(t, t.Cluster.Kill(1))
		receiver.Stop()
		require.NoError(t, t.Cluster.Restart(t.Ctx, 1))

		require.Equal(t, "running", states(t, q, "x"), "its lock may still be reclaimed")
		t.Elapse(10 * time.Second)
		require.Equal(t, "ready", states(t, q, "x"))
	})
}

func TestCancelWhileTheLeaderIsKilled(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		const jobs, cancellers = 48, 4
		q := t.Queue(mq.QueueConfig{OrderByKey: true})
		require.NoError(t, q.Declare(t.Ctx))
		var kept []string
		for i := range jobs {
			m := keyedJob(strconv.Itoa(i), strconv.Itoa(i%5))
			m.Delay = time.Duration(i%3) * time.Second
			require.NoError(t, q.Send(t.Ctx, m, keyedJob("kept"+m.ID, string(m.Key))))
			kept = append(kept, "kept"+m.ID+"/1")
		}

		results := make(chan error, jobs)
		for first := range cancellers {
			go func() {
				for i := first; i < jobs; i += cancellers {
					_, err := q.Cancel(t.Ctx, strconv.Itoa(i))
					results <- err
				}
			}()
		}
		for i := range jobs {
			require.NoError(t, <-results)
			if i == jobs/3 {
				killLeader(t, "orders")
			}
		}
		require.ElementsMatch(t, kept, t.Receive(q, 20*time.Second, nil))
	})
}

func TestJobThatWasFetchedAheadDoesNotStartAfterCancel(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{InFlightMax: 3, LockDuration: time.Hour})
		require.NoError(t, q.Send(t.Ctx, keyedJob("first", "a"), keyedJob("ahead", "a"), keyedJob("last", "a")))
		got := t.Receive(q, 5*time.Second, func(ctx context.Context, m *mq.Message) error {
			if m.ID == "first" {
				require.Equal(t, "running", states(t, q, "ahead"))
				t.Changed(1)(q.Cancel(ctx, "ahead"))
			}
			return nil
		})
		require.Equal(t, []string{"first/1", "last/1"}, got)
	})
}

func TestFirstReceiversGuaranteesHoldAfterACancel(t *testing.T) {
	for _, restart := range []bool{false, true} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			sender := t.Queue(mq.QueueConfig{})
			for id := range strings.FieldsSeq("a b a x c y b d") {
				require.NoError(t, sender.Send(t.Ctx, keyedJob(id, "key")))
			}
			t.Changed(1)(sender.Cancel(t.Ctx, "x"))
			t.Changed(1)(sender.Cancel(t.Ctx, "y"))
			if restart {
				t.RestartBroker()
			}

			worker := t.Queue(mq.QueueConfig{OrderByKey: true, DuplicateWindow: time.Hour, Concurrency: 8})
			got := t.Receive(worker, 3*time.Second, func(context.Context, *mq.Message) error { return mq.Postpone(5 * time.Second) })
			require.Equal(t, []string{"a/1"}, got)
			t.RestartBroker()
			require.Equal(t, strings.Fields("a/1 b/1 c/1 d/1"), t.Receive(worker, 20*time.Second, nil))
		})
	}
}

func TestCancelSparesTheHandlerThatCallsIt(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, keyedJob("ref", "a"), keyedJob("id", "a")))
		got := t.Receive(q, 10*time.Second, func(ctx context.Context, m *mq.Message) error {
			if m.ID == "ref" {
				t.Changed(0)(q.CancelListed(ctx, "orders:0-0"))
			} else {
				t.Changed(0)(q.Cancel(ctx, m.ID))
			}
			require.NoError(t, ctx.Err())
			if m.Deliveries == 1 {
				return errors.New("the next step has failed")
			}
			return nil
		})
		require.ElementsMatch(t, []string{"ref/1", "ref/2", "id/1", "id/2"}, got)

		require.NoError(t, t.Cluster.Kill(1))
		ctx, cancel := context.WithTimeout(t.Ctx, time.Second)
		defer cancel()
		_, err := q.Cancel(ctx, "id")
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestCancelSparesACallerThatPassesAnotherContext(t *testing.T) {
	for counted, loop := range []string{"Receive", "Messages"} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := t.Queue(mq.QueueConfig{})
			require.NoError(t, q.Send(t.Ctx, keyedJob("id", "a")))
			ctx, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
			defer cancel()
			var deliveries []int
			handle := func(_ context.Context, m *mq.Message) error {
				deliveries = append(deliveries, m.Deliveries)
				if m.Deliveries > 1 {
					return nil
				}
				t.Changed(counted)(q.Cancel(ctx, m.ID))
				t.Changed(0)(q.Cancel(ctx, m.ID))
				return errors.New("the next step has failed")
			}

			if loop == "Receive" {
				require.NoError(t, q.Receive(ctx, handle))
			} else {
				for m, err := range q.Messages(ctx) {
					require.NoError(t, err)
					require.NoError(t, m.Settle(ctx, handle(ctx, m)))
				}
			}
			require.Equal(t, []int{1, 2}, deliveries, loop)
		})
	}
}

func TestCancelSparesAHandlerThatHasRunALoop(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		other := t.Queue(mq.QueueConfig{Topic: "other", WaitMax: time.Second})
		require.NoError(t, q.Send(t.Ctx, keyedJob("id", "a")))
		require.Len(t, t.Receive(q, 10*time.Second, func(_ context.Context, m *mq.Message) error {
			for _, err := range other.Messages(t.Ctx) {
				require.ErrorIs(t, err, mq.ErrNoMessage)
				t.Changed(0)(q.Cancel(t.Ctx, m.ID))
				break
			}
			t.Changed(0)(q.Cancel(t.Ctx, m.ID))
			return nil
		}), 1)
	})
}

func TestLoopThatCancelsItsMessageAndEndsLeavesNothing(t *testing.T) {
	for _, end := range []string{"break", "context", "lost lock"} {
		harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
			q := t.Queue(mq.QueueConfig{})
			require.NoError(t, q.Send(t.Ctx, keyedJob("id", "a")))
			ctx, cancel := context.WithCancel(t.Ctx)
			defer cancel()
			for m, err := range q.Messages(ctx) {
				require.NoError(t, err)
				t.Changed(1)(q.Cancel(ctx, m.ID))
				require.ErrorIs(t, context.Cause(m.Context()), mq.ErrCancelled)
				if end == "lost lock" {
					require.NoError(t, t.Cluster.Kill(1))
					t.Pass(20 * time.Second)
					require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
					t.Pass(10 * time.Second)
				}
				if end != "context" {
					break
				}
				cancel()
			}
			require.Empty(t, t.Receive(q, time.Minute, nil), end)
			require.Empty(t, t.Counts(q), end)
		})
	}
}

func TestLoopCancelsAJobThatItHasPassedOn(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Credit: 2})
		require.NoError(t, q.Send(t.Ctx, keyedJob("export", "a"), keyedJob("abort", "a")))
		var export *mq.Message
		for m, err := range q.Messages(t.Ctx) {
			require.NoError(t, err)
			if m.ID == "export" {
				export = m
				continue
			}
			t.Changed(1)(q.Cancel(t.Ctx, "export"))
			require.ErrorIs(t, context.Cause(export.Context()), mq.ErrCancelled)
			break
		}
	})
}

func TestCancelSparesAHandlerThatCleansUpAfterItsTimeLimit(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{HandlerTimeout: time.Second})
		require.NoError(t, q.Send(t.Ctx, keyedJob("id", "a")))
		got := t.Receive(q, 10*time.Second, func(ctx context.Context, m *mq.Message) error {
			if m.Deliveries > 1 {
				return nil
			}
			<-ctx.Done()
			t.Changed(0)(q.Cancel(context.WithoutCancel(ctx), m.ID))
			return ctx.Err()
		})
		require.Equal(t, []string{"id/1", "id/2"}, got)
	})
}

func TestCancelOrPurgeBeforeTheFirstReceiverLosesNoJob(t *testing.T) {
	deduplicating := harness.Only("sms")
	deduplicating.DuplicateWindow = time.Hour
	for name, tt := range map[string]struct {
		caller, worker mq.QueueConfig
		want           string
	}{
		"wider filter":     {mq.QueueConfig{}, deduplicating, "first/1"},
		"other filter":     {harness.Only("mail"), harness.Only("sms"), "first/1 second/1"},
		"duplicate window": {mq.QueueConfig{DuplicateWindow: time.Hour}, harness.Only("sms"), "first/1"},
	} {
		for _, firstCall := range []string{"cancel", "purge"} {
			t.Run(name+"/"+firstCall, func(t *testing.T) {
				harness.WithQueues(t, 1, func(t *harness.QueueTest) {
					caller := t.Queue(tt.caller)
					if firstCall == "purge" {
						_, err := caller.Purge(t.Ctx)
						require.NoError(t, err)
					}
					require.NoError(t, caller.Send(t.Ctx,
						&mq.Message{Subject: "mail", ID: "7"},
						&mq.Message{Subject: "sms", ID: "7", Value: []byte("first")},
						&mq.Message{Subject: "sms", ID: "7", Value: []byte("second")},
						&mq.Message{Subject: "mail", ID: "x"}))
					t.Changed(1)(caller.Cancel(t.Ctx, "x"))
					t.RestartBroker()
					require.Equal(t, strings.Fields(tt.want), t.Receive(t.Queue(tt.worker), 20*time.Second, nil))
				})
			})
		}
	}
}

func TestCallersFilterSelectsUntilTheFirstReceiver(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		mail := t.Queue(harness.Only("mail"))
		t.SendKinds("mail1 sms1")
		purged, err := mail.Purge(t.Ctx)
		require.NoError(t, err)
		require.EqualValues(t, 1, purged)

		require.NoError(t, mail.Send(t.Ctx, &mq.Message{Subject: "sms", ID: "x", Value: []byte("sms")}, &mq.Message{Subject: "mail", ID: "x"}))
		t.Changed(1)(mail.Cancel(t.Ctx, "x"))
		_, err = mail.Cancel(t.Ctx, "x")
		require.ErrorIs(t, err, mq.ErrNoMessage)
		require.Equal(t, []string{"sms/1"}, t.Receive(t.Queue(mq.QueueConfig{}), 5*time.Second, nil))
	})
}
