//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests are about the jobs that share an ID with a version: a job that was sent with Replace.

func delayedValues(t *harness.QueueTest, q *mq.Queue) (values []string) {
	for m, err := range q.Delayed(t.Ctx) {
		require.NoError(t, err)
		values = append(values, string(m.Value))
	}
	return values
}

// With this many IDs, some share a partition with each key, and some do not.
func TestReplaceEndsAPlainJobWithItsKeyOrNone(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, other := t.Queue(mq.QueueConfig{Priorities: 2}), t.Queue(mq.JobQueue("other"))
		producer := t.Transactional("moves")
		var want []string
		for i := range 24 {
			id, key := fmt.Sprint("charge/", i), fmt.Append(nil, "tenant/", i%5)
			job := func(value string, key []byte) *mq.Message {
				return &mq.Message{ID: id, Key: key, Value: []byte(value), Delay: time.Minute}
			}
			require.NoError(t, q.Send(t.Ctx, job("no key", nil), job("same key", key), job("other key", []byte("tenant/x"))))
			require.NoError(t, other.Send(t.Ctx, job("other queue", key)))

			moved := job("moved", key)
			moved.Replace = true
			moved.Priority = 1
			want = append(want, "moved", "other key")
			switch i % 4 {
			case 0:
				require.NoError(t, q.Send(t.Ctx, moved))
			case 1:
				require.NoError(t, producer.Transact(t.Ctx, func(tx *mq.Transaction) error { return q.SendIn(tx, moved) }))
			case 2:
				require.NoError(t, q.Send(t.Ctx, moved, job("later in the call", key)))
				want = append(want, "later in the call")
			case 3:
				moved.Key = nil
				require.NoError(t, q.Send(t.Ctx, moved))
				want = append(want, "same key")
			}
		}

		t.Pass(time.Second)
		require.ElementsMatch(t, want, delayedValues(t, q))
		require.Len(t, harness.Must(t.Client.DelayedMessages(t.Ctx, func(string) bool { return true })), len(want)+24)
		t.RestartBroker()
		t.Pass(time.Minute)
		require.Len(t, t.Receive(q, 10*time.Second, nil), len(want))
		require.Len(t, t.Receive(other, 10*time.Second, nil), 24)
	})
}

func TestAbortedReplaceEndsNoPlainJob(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, producer := t.Queue(mq.QueueConfig{}), t.Transactional("moves")
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "a", Key: []byte("k"), Value: []byte("plain"), Delay: time.Minute}))
		abort := errors.New("abort")
		require.ErrorIs(t, producer.Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.NoError(t, q.SendIn(tx, &mq.Message{ID: "a", Key: []byte("k"), Replace: true}))
			require.NoError(t, producer.Flush(t.Ctx))
			t.Pass(time.Second)
			return abort
		}), abort)
		require.Equal(t, []string{"plain/1"}, t.Receive(q, 2*time.Minute, nil))
	})
}

func version(value string) *mq.Message {
	return &mq.Message{ID: "sync", Key: []byte("k"), Replace: true, Value: []byte(value)}
}

// lastsIfFirst returns a handler that takes a minute for the value v1.
func lastsIfFirst(ctx context.Context, m *mq.Message) error {
	if string(m.Value) == "v1" {
		return retry.Sleep(ctx, time.Minute)
	}
	return nil
}

func TestOnlyTheNewestVersionFollowsARunningOne(t *testing.T) {
	for name, cfg := range map[string]mq.QueueConfig{"plain": {}, "turns": {KeyConcurrency: 2}, "durable": {DurableLocks: true}} {
		t.Run(name, func(t *testing.T) {
			cfg.Concurrency = 4
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				q := t.Queue(cfg)
				require.NoError(t, q.Send(t.Ctx, version("v1")))
				var runs harness.Lines
				t.BeginHandling(q, func(ctx context.Context, m *mq.Message) error {
					_, _ = runs.Write(m.Value)
					return lastsIfFirst(ctx, m)
				})
				for _, value := range []string{"v2", "v3", "v4"} {
					require.NoError(t, q.Send(t.Ctx, version(value)))
					t.Pass(time.Second)
				}
				require.NoError(t, q.Send(t.Ctx, jobsOfKey("k", "another job")...))
				t.Pass(time.Second)
				require.Equal(t, []string{"v1", "another job"}, runs.Take())
				require.Equal(t, "locked=1 blocked=1 receivers=1", t.Counts(q))
				require.Zero(t, harness.Must(q.RetryAllNow(t.Ctx)))

				t.Pass(time.Minute)
				require.Equal(t, []string{"v4"}, runs.Take())
				require.Equal(t, "receivers=1", t.Counts(q))
			})
		})
	}
}

func TestWaitingVersionStartsAtOnceUnderANewLeader(t *testing.T) {
	cfg := mq.JobQueue("timers")
	cfg.Concurrency = 4
	withTimers(t, cfg, func(s *timerService) {
		s.receive(func(ctx context.Context, m *mq.Message) error {
			if string(m.Value) != "v1" {
				return nil
			}
			return retry.Sleep(ctx, 20*time.Second-time.Since(s.began))
		})
		s.send(version("v1"))
		s.sleepUntil(time.Second)
		s.send(version("v2"))
		s.sleepUntil(2 * time.Second)
		s.restart()
		s.sleepUntil(10 * time.Second)
		s.send(version("v3"))
		s.sleepUntil(time.Minute)

		runs := slices.DeleteFunc(s.runs.Take(), func(run string) bool { return run[:2] == "v1" })
		require.Equal(s, []string{"v3@20"}, runs)
		require.Zero(s, harness.Must(s.q.Info(s.Context())).Dead)
	})
}

func TestThousandsOfWaitingVersionsShareOneRun(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Concurrency: 2, TurnsByKey: true})
		require.NoError(t, q.Send(t.Ctx, version("v1")))
		require.NoError(t, q.Send(t.Ctx, slices.Repeat([]*mq.Message{version("between")}, 12_000)...))
		require.NoError(t, q.Send(t.Ctx, version("last")))
		require.Equal(t, []string{"v1/1", "last/1"}, t.Receive(q, 70*time.Second, lastsIfFirst))
	})
}

func TestCancelLeavesNoDeadLetterOfARetryingVersion(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead", RetryBackoff: time.Minute})
		require.NoError(t, q.Send(t.Ctx, version("old")))
		require.Equal(t, []string{"old/1"}, t.Receive(q, time.Second, failsOnce("old")))
		newer := version("new")
		require.NoError(t, q.Send(t.Ctx, newer)) // only Cancel reads it

		cancelled, err := q.Cancel(t.Ctx, newer.ID)
		require.NoError(t, err)
		require.Empty(t, t.Receive(q, 2*time.Minute, nil))
		for letter, err := range q.DeadLetters(t.Ctx) {
			require.NoError(t, err)
			require.Fail(t, "a redrive would run the cancelled job", letter.Reason)
		}
		require.Equal(t, 2, cancelled)
	})
}

func TestVersionThatAwaitsItsRetryMakesWay(t *testing.T) {
	for _, restart := range []bool{false, true} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := t.Queue(mq.QueueConfig{DeadLetters: "dead", RetryBackoff: time.Minute})
			require.NoError(t, q.Send(t.Ctx, version("old")))
			require.Equal(t, []string{"old/1"}, t.Receive(q, time.Second, failsOnce("old")))
			if restart {
				t.RestartBroker()
			}
			require.NoError(t, q.Send(t.Ctx, version("new")))
			require.Equal(t, []string{"new/1"}, t.Receive(q, 2*time.Minute, nil))

			var reasons []string
			for letter, err := range q.DeadLetters(t.Ctx) {
				require.NoError(t, err)
				reasons = append(reasons, letter.Reason)
			}
			require.Equal(t, []string{"a newer version of the job is due: not yet"}, reasons)

			// A redriven job is no version, so it neither waits nor makes way.
			t.Redrive(q, 1)
			require.Equal(t, []string{"old/1"}, t.Receive(q, time.Second, failsOnce("old")))
			require.NoError(t, q.Send(t.Ctx, version("newest")))
			require.Equal(t, []string{"newest/1", "old/2"}, t.Receive(q, 70*time.Second, nil))
		})
	}
}

func TestVersionKeepsItsRetryIfTheNewerOneMustWaitAnyway(t *testing.T) {
	for name, c := range map[string]struct {
		ordered, coalesces bool
		verdict            error
	}{
		"OrderByKey":  {ordered: true, verdict: mq.RetryAfter(time.Minute, nil)},
		"Coalesce":    {coalesces: true, verdict: mq.RetryAfter(time.Minute, nil)},
		"PostponeKey": {verdict: mq.PostponeKey(time.Minute)},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				q := t.Queue(mq.QueueConfig{DeadLetters: "dead", OrderByKey: c.ordered})
				send := func(value string) {
					m := version(value)
					m.Coalesce = c.coalesces
					require.NoError(t, q.Send(t.Ctx, m))
				}
				send("old")
				t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return c.verdict })
				send("new")
				require.Empty(t, t.Receive(q, 50*time.Second, nil))

				var values []string
				t.Receive(q, 20*time.Second, func(_ context.Context, m *mq.Message) error {
					values = append(values, string(m.Value))
					return nil
				})
				require.Equal(t, []string{"old", "new"}, values)
			})
		})
	}
}
