package mq

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func (t *queueTest) found(q *Queue, id string) (all []*ListedMessage) {
	t.Helper()
	for m, err := range q.Find(t.ctx, id) {
		require.NoError(t, err)
		require.Equal(t, id, m.ID)
		all = append(all, m)
	}
	return all
}

// states returns the states of the messages with an ID.
func (t *queueTest) states(q *Queue, id string) string {
	t.Helper()
	var states []string
	for _, m := range t.found(q, id) {
		states = append(states, string(m.State))
	}
	return strings.Join(states, " ")
}

// killLeader kills the leader of a topic's first partition.
func (t *queueTest) killLeader(topic string) {
	require.NoError(t, t.c.cluster.Refresh(t.ctx, topic))
	leader, _, _ := t.c.cluster.View().Leader(topic, 0)
	require.NoError(t, t.cluster.Kill(leader))
}

func keyedJob(id, key string) *Message { return &Message{ID: id, Key: []byte(key), Value: []byte(id)} }

func TestFindAndCancelInEachState(t *testing.T) {
	for _, durable := range []bool{false, true} {
		for _, kill := range []string{"never", "before", "after"} {
			t.Run(fmt.Sprintf("durable=%t,kill=%s", durable, kill), func(t *testing.T) {
				withQueues(t, 3, func(t *queueTest) { t.findAndCancelInEachState(durable, kill) })
			})
		}
	}
}

func (t *queueTest) findAndCancelInEachState(durable bool, kill string) {
	cfg := QueueConfig{Priorities: 2, OrderByKey: true, DeadLetters: "dead", RetryBackoff: time.Hour, LockDuration: time.Minute, DurableLocks: durable}
	q := t.queue(cfg)
	audit := t.queue(QueueConfig{Name: "audit"})
	require.NoError(t, audit.Declare(t.ctx))
	require.NoError(t, q.Send(t.ctx, keyedJob("done", "a"), keyedJob("dead", "b"), keyedJob("retrying", "c")))
	causes := make(chan error, 2)
	receiver := t.start(cfg, func(m *Message) error {
		if m.ID == "running" {
			<-m.Context().Done()
			causes <- context.Cause(m.Context())
		}
		return map[string]error{"dead": Reject(errors.New("no address")), "retrying": errors.New("no route"), "running": Reject(nil)}[m.ID]
	})
	require.NoError(t, q.Send(t.ctx, keyedJob("running", "d"), keyedJob("blocked", "d"), keyedJob("kept", "d")))
	t.elapse(2 * time.Second)
	require.NoError(t, q.Send(t.ctx, &Message{ID: "ready", Value: []byte("ready"), Priority: 1}))
	require.NoError(t, q.Send(t.ctx, &Message{ID: "delayed", Value: []byte("delayed"), Priority: 1, Delay: 30 * time.Second}))
	t.elapse(2 * time.Second)

	retrying := t.found(q, "retrying")[0]
	require.Equal(t, []any{1, "no route", "orders:0-2"}, []any{retrying.Deliveries, retrying.Reason, retrying.Ref})
	require.WithinDuration(t, time.Now().Add(time.Hour), retrying.DeliverAt, 10*time.Second)
	require.Equal(t, "no address", t.found(t.queue(QueueConfig{}), "dead")[0].Reason, "the topic of letters is the stored one")
	require.Zero(t, t.found(q, "ready")[0].DeliverAt)

	if kill == "before" {
		t.killLeader("orders")
	}
	for _, state := range []string{"delayed", "ready", "blocked", "retrying", "running"} {
		awaitsReclaim := kill == "before" && (state == "running" || state == "blocked")
		if awaitsReclaim {
			require.Contains(t, []string{state, "ready"}, t.states(q, state))
		} else {
			require.Equal(t, state, t.states(q, state))
		}
		t.changed(1)(q.Cancel(t.ctx, state))
	}
	if kill == "after" {
		t.killLeader("orders")
	}
	t.elapse(5 * time.Second)
	require.Len(t, causes, 1)
	require.ErrorIs(t, <-causes, ErrCancelled)

	t.elapse(30 * time.Second)
	for _, id := range []string{"delayed", "ready", "blocked", "retrying", "running", "done", "unknown"} {
		require.Empty(t, t.states(q, id), id)
		_, err := q.Cancel(t.ctx, id)
		require.ErrorIs(t, err, ErrNoMessage)
	}
	require.Equal(t, "dead", t.states(q, "dead"))
	_, err := q.Cancel(t.ctx, "dead")
	require.ErrorContains(t, err, "drop its dead letter")

	receiver.stop()
	require.Equal(t, strings.Fields("done dead retrying running kept"), receiver.take())
	require.Equal(t, "dead=1", t.counts(q))
	require.Len(t, t.receive(audit, 10*time.Second, nil), 8, "another queue gets them all")
}

func TestCancelledHandlerKeepsItsKeyUntilItReturns(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		cfg := QueueConfig{OrderByKey: true, Concurrency: 3, LockDuration: 10 * time.Second}
		q := t.queue(cfg)
		require.NoError(t, q.Send(t.ctx, keyedJob("first", "a"), keyedJob("second", "a"), keyedJob("beside", "b")))
		held, release := context.WithCancel(t.ctx)
		causes := make(chan string, 4)
		receiver := t.start(cfg, func(m *Message) error {
			<-held.Done()
			causes <- fmt.Sprint(m.ID, " ", context.Cause(m.Context()))
			return m.Context().Err()
		})
		defer receiver.stop()
		defer release()

		t.changed(1)(q.Cancel(t.ctx, "first"))
		t.killLeader("orders")
		t.elapse(30 * time.Second)
		t.changed(0)(q.Cancel(t.ctx, "first"))
		require.Equal(t, []string{"cancelled", "blocked", "running"}, []string{t.states(q, "first"), t.states(q, "second"), t.states(q, "beside")})

		release()
		t.elapse(5 * time.Second)
		require.Len(t, causes, 3)
		require.ElementsMatch(t, []string{"first " + ErrCancelled.Error(), "second <nil>", "beside <nil>"}, []string{<-causes, <-causes, <-causes})
	})
}

func TestCancelReachesMessagesThatReceiversHold(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		cfg := QueueConfig{InFlightMax: 3, LockDuration: time.Hour, DurableLocks: true, HandlerTimeout: 10 * time.Second}
		q := t.queue(cfg)
		require.NoError(t, q.Send(t.ctx, numbered(3)...))
		release := make(chan struct{})
		defer close(release)
		contexts := make(chan context.Context, 1)
		receiver := t.start(cfg, func(m *Message) error {
			if m.Offset == 0 {
				contexts <- m.Context()
				<-release
			}
			return nil
		})

		refs := t.refs(q.Running(t.ctx))
		_, err := q.CancelListed(t.ctx, refs["2"], "0-0")
		require.ErrorIs(t, err, ErrInvalidRequest)
		t.changed(2)(q.CancelListed(t.ctx, refs["0"], refs["1"], refs["1"], "orders:0-9", "orders:7-0", "other:0-2"))
		t.elapse(cancelPollPeriod + 2*sessionTick)
		require.ErrorIs(t, context.Cause(<-contexts), ErrCancelled)

		t.elapse(20 * time.Second) // the time limit still ends the first delivery
		require.Zero(t, t.infoOf(q).Unfinished())
		receiver.stop()
		require.Equal(t, []string{"0", "2"}, receiver.take())
	})
}

func TestCancelledMessageNeedsNoSettle(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{Credit: 1})
		require.NoError(t, q.Send(t.ctx, keyedJob("first", "a"), keyedJob("second", "a")))
		var first *Message
		for m, err := range q.Messages(t.ctx) {
			require.NoError(t, err)
			if first != nil {
				require.Equal(t, "second", m.ID)
				break
			}
			first = m
			t.changed(1)(q.Cancel(t.ctx, "first"))
		}
		require.NoError(t, t.ctx.Err())
		require.ErrorIs(t, context.Cause(first.Context()), ErrCancelled)
	})
}

func TestCancelTakesEveryMessageWithTheID(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		const id = "\xff <b>"
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 3}))
		q := t.queue(only("mine"))
		messages := []*Message{{ID: id, Subject: "foreign"}, {ID: "other", Subject: "mine"}, {ID: "other", Subject: "mine", Delay: time.Minute}}
		for i := range 2600 { // several pages of each kind
			messages = append(messages, &Message{ID: id, Subject: "mine", Key: []byte(strconv.Itoa(i)), Delay: time.Duration(i%2) * time.Minute})
		}
		require.NoError(t, q.Send(t.ctx, messages...))

		require.Len(t, t.found(q, id), 2600)
		for range q.Find(t.ctx, id) {
			break
		}
		_, err := q.Cancel(t.ctx, "")
		require.ErrorIs(t, err, ErrInvalidRequest)
		t.changed(2600)(q.Cancel(t.ctx, id))
		t.restartAll()
		require.Len(t, t.receive(q, 70*time.Second, nil), 2)
	})
}

func TestCancelFollowsAMessageThatBecomesDue(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		for i := range 20 {
			require.NoError(t, q.Send(t.ctx, &Message{ID: "x", Delay: 10 * time.Millisecond}))
			t.pass(time.Duration(i) * time.Millisecond)
			t.changed(1)(q.Cancel(t.ctx, "x"))
		}
		require.Empty(t, t.receive(q, 5*time.Second, nil))
	})
}

func TestFindAndCancelInAThinnedLog(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		cfg := JobQueue("mail")
		cfg.DuplicateWindow = time.Second
		q := t.thinnedQueue(cfg)
		t.sendNumbered(q, 300)
		t.receive(q, time.Minute, func(_ context.Context, m *Message) error {
			if m.ID == "5" || m.ID == "177" {
				return Postpone(month)
			}
			return nil
		})
		require.Less(t, len(t.records("mail")), 100)

		require.Empty(t, t.states(q, "176"))
		require.NoError(t, q.Send(t.ctx, &Message{ID: "177"}, &Message{ID: "177"}))
		require.Equal(t, "retrying ready ready", t.states(q, "177"))
		t.changed(2)(q.Cancel(t.ctx, "177")) // the last is a duplicate
		t.changed(0)(q.CancelListed(t.ctx, "mail:0-1", "mail:0-100"))
		require.Equal(t, "retrying=1", t.counts(q))
	})
}

func TestCancelSaysWhyItCannot(t *testing.T) {
	refused := func(t *queueTest, q *Queue, cancelled int, why string) {
		t.Helper()
		n, err := q.Cancel(t.ctx, "x")
		require.ErrorIs(t, err, ErrInvalidRecordState)
		require.ErrorContains(t, err, why)
		require.Equal(t, cancelled, n)
	}
	t.Run("transaction", func(t *testing.T) {
		withQueues(t, 1, func(t *queueTest) {
			q := t.queue(QueueConfig{})
			producer := t.transactional("tx")
			require.NoError(t, producer.Transact(t.ctx, func(tx *Transaction) error {
				require.NoError(t, q.SendIn(tx, &Message{ID: "x"}, &Message{ID: "x", Delay: time.Second}))
				t.elapse(time.Second)
				require.Equal(t, "delayed blocked", t.states(q, "x"))
				refused(t, q, 1, "open transaction")
				return nil
			}))
			t.changed(1)(q.Cancel(t.ctx, "x"))
			require.Empty(t, t.receive(q, 5*time.Second, nil))
		})
	})

	// Only the first and the last message have the ID.
	backlog := func(t *queueTest, cfg QueueConfig, n int) *Queue {
		messages := numbered(n)
		for _, m := range messages {
			m.Key = []byte("k")
		}
		messages[0].ID = "x"
		messages[n-1].ID = "x"
		q := t.queue(cfg)
		require.NoError(t, q.Send(t.ctx, messages...))
		return q
	}
	t.Run("busy key", func(t *testing.T) {
		withQueues(t, 1, func(t *queueTest) {
			q := backlog(t, QueueConfig{OrderByKey: true}, 10_010)
			refused(t, q, 1, "behind its key")
			require.Equal(t, "blocked", t.states(q, "x"))
		})
	})
	t.Run("limit", func(t *testing.T) {
		if testing.Short() {
			t.Skip("sends 250,000 messages")
		}
		withQueues(t, 1, func(t *queueTest) {
			q := backlog(t, QueueConfig{}, share.PendingMax+1)
			refused(t, q, 1, "first 250000")
			t.changed(1)(q.Cancel(t.ctx, "x")) // it has moved up by one
			require.EqualValues(t, share.PendingMax-1, t.infoOf(q).Ready)
		})
	})
}

func TestJobOfADeadReceiverDoesNotStayRunning(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		cfg := QueueConfig{LockDuration: time.Minute}
		q := t.queue(cfg)
		require.NoError(t, q.Send(t.ctx, &Message{ID: "x"}))
		receiver := t.start(cfg, func(m *Message) error {
			<-m.Context().Done()
			return nil
		})
		require.NoError(t, t.cluster.Kill(1))
		receiver.stop()
		require.NoError(t, t.cluster.Restart(t.ctx, 1))

		require.Equal(t, "running", t.states(q, "x"), "its lock may still be reclaimed")
		t.elapse(10 * time.Second)
		require.Equal(t, "ready", t.states(q, "x"))
	})
}

func TestCancelWhileTheLeaderIsKilled(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		const jobs, cancellers = 48, 4
		q := t.queue(QueueConfig{OrderByKey: true})
		require.NoError(t, q.Declare(t.ctx))
		var kept []string
		for i := range jobs {
			m := keyedJob(strconv.Itoa(i), strconv.Itoa(i%5))
			m.Delay = time.Duration(i%3) * time.Second
			require.NoError(t, q.Send(t.ctx, m, keyedJob("kept"+m.ID, string(m.Key))))
			kept = append(kept, "kept"+m.ID+"/1")
		}

		results := make(chan error, jobs)
		for first := range cancellers {
			go func() {
				for i := first; i < jobs; i += cancellers {
					_, err := q.Cancel(t.ctx, strconv.Itoa(i))
					results <- err
				}
			}()
		}
		for i := range jobs {
			require.NoError(t, <-results)
			if i == jobs/3 {
				t.killLeader("orders")
			}
		}
		require.ElementsMatch(t, kept, t.receive(q, 20*time.Second, nil))
	})
}
