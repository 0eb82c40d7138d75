//go:build integration

package queue_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestQueueCountsAndPurge(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Priorities: 2, OrderByKey: true, Concurrency: 4, DeadLetters: "dead", Filter: mq.Filter{Subjects: []string{"mine"}}})
		other := t.Queue(mq.QueueConfig{Name: "audit", Priorities: 2})
		send := func(value string, m mq.Message) {
			m.Key, m.Value = []byte(value), []byte(value)
			m.Subject = cmp.Or(m.Subject, "mine")
			require.NoError(t, q.Send(t.Ctx, &m))
		}
		for value := range strings.FieldsSeq("slow slow slow later") {
			send(value, mq.Message{})
		}
		send("bad", mq.Message{Priority: 1})
		send("foreign", mq.Message{Subject: "theirs"})
		send("delayed", mq.Message{Delay: time.Minute, Priority: 1})
		send("delayed foreign", mq.Message{Delay: time.Minute, Subject: "theirs"})
		require.Equal(t, "ready=5 delayed=1", t.Counts(q), "before the queue is declared")
		require.NoError(t, other.Declare(t.Ctx))

		release, receiving := make(chan struct{}), make(chan []string)
		go func() {
			receiving <- t.Receive(q, 20*time.Second, func(_ context.Context, m *mq.Message) error {
				if string(m.Value) == "slow" {
					<-release
				}
				return map[string]error{"later": mq.RetryAfter(time.Minute, nil), "bad": mq.Reject(nil)}[string(m.Value)]
			})
		}()
		t.Elapse(5 * time.Second)
		require.NoError(t, q.Pause(t.Ctx))
		send("unread", mq.Message{})
		send("unread foreign", mq.Message{Subject: "theirs"})
		require.Equal(t, "ready=1 locked=1 retrying=1 blocked=2 delayed=1 dead=1 receivers=1", t.Counts(q))
		all, err := t.Client.Queues(t.Ctx)
		require.NoError(t, err)
		require.Len(t, all, 2)
		require.InDelta(t, 5.5, all[0].Oldest.Seconds(), 1)
		all[0].Oldest = 0
		require.Equal(t, mq.QueueInfo{Name: "audit", Topics: []string{"orders"}, Priorities: 2, DeadLetters: "dlq.audit", Ready: 8, Delayed: 2}, all[0])
		require.True(t, all[1].Paused)
		page := httptest.NewRecorder()
		t.Cluster.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
		require.Contains(t, page.Body.String(), `vivarium_queue_messages_blocked{queue="mail:eu"} 2`)

		n, err := q.Purge(t.Ctx)
		t.Changed(5)(int(n), err)
		require.NoError(t, q.Resume(t.Ctx))
		send("slow", mq.Message{})
		t.Elapse(2 * time.Second)
		require.Equal(t, "locked=1 blocked=1 dead=1 receivers=1", t.Counts(q), "the key stays held")
		close(release)
		require.ElementsMatch(t, strings.Fields("slow/1 later/1 bad/1 slow/1"), <-receiving)

		t.RestartAll()
		t.Elapse(time.Minute)
		require.Equal(t, "dead=1", t.Counts(q))
		require.Empty(t, t.Receive(q, 3*time.Second, nil))
		require.Equal(t, "ready=11", t.Counts(other))
		_, err = t.Client.Queues(t.Ctx, "nobody")
		require.ErrorIs(t, err, mq.ErrGroupIDNotFound)
	})
}

func TestQueueCountsOnlyMessages(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Name: "q\xff"})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(200)...))
		p, err := t.Client.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		for _, outcome := range []error{nil, errors.New("no")} {
			require.ErrorIs(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, tx.Send(&mq.Record{Topic: "orders"}))
				t.Elapse(time.Second)
				require.Contains(t, t.Counts(q), "blocked=1")
				return outcome
			}), outcome)
		}
		t.Elapse(time.Second)
		require.NoError(t, q.Declare(t.Ctx))
		require.Equal(t, "ready=201", t.Counts(q))
		_, err = t.Client.DeleteRecords(t.Ctx, "orders", map[int32]int64{0: 130})
		require.NoError(t, err)
		require.Equal(t, "ready=71", t.Counts(q))
		n, err := q.Purge(t.Ctx)
		t.Changed(71)(int(n), err)
		require.Empty(t, t.Counts(q))
	})
}

func TestCancelDelayed(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		messages := harness.Numbered(1200)
		for _, m := range messages {
			m.Delay, m.Key, m.ID = time.Minute, []byte("k"), string(m.Value)
		}
		require.NoError(t, q.Send(t.Ctx, messages...))
		refs := t.Refs(q.Delayed(t.Ctx))
		require.Len(t, refs, 1200)
		var toCancel []string
		for _, m := range messages[3:] {
			toCancel = append(toCancel, refs[string(m.Value)])
		}
		t.Changed(1197)(q.CancelDelayed(t.Ctx, toCancel...))
		t.RestartAll()
		t.Changed(1)(q.CancelDelayed(t.Ctx, refs["1"], refs["3"], "77-0"))
		_, err := q.CancelDelayed(t.Ctx, refs["0"], "x")
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
		require.Equal(t, "delayed=2", t.Counts(q))
		left, err := t.Client.DelayedMessages(t.Ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.Len(t, left, 2)
		t.Elapse(time.Minute)
		require.Equal(t, []string{"0/1", "2/1"}, t.Receive(q, 3*time.Second, nil))
		t.Changed(0)(q.CancelDelayed(t.Ctx, refs["0"]))
	})
}

func TestRefOutlastsAMove(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte("k"), Value: []byte("late"), Delay: time.Hour}))
		ref := t.Refs(q.Delayed(t.Ctx))["late"]
		soon := &mq.Message{Key: []byte("k"), Delay: time.Second}
		for _, n := range []int{10_100, 1} {
			require.NoError(t, q.Send(t.Ctx, slices.Repeat([]*mq.Message{soon}, n)...))
			t.Elapse(3 * time.Second)
		}
		left, err := t.Client.DelayedMessages(t.Ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.True(t, left[0].Moved)
		t.Changed(1)(q.CancelDelayed(t.Ctx, ref))
		t.Elapse(3 * time.Second)
		starts, err := t.Client.ListOffsets(t.Ctx, delay.Topic, mq.OffsetEarliest)
		require.NoError(t, err)
		require.Greater(t, starts[left[0].WaitsIn].Offset, left[0].Offset, "a cancelled message pins the log")
	})
}

func TestChosenDeadLetters(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q, other := t.Queue(mq.QueueConfig{DeadLetters: "dead"}), t.Queue(mq.QueueConfig{Name: "audit", DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(8)...))
		for _, q := range []*mq.Queue{other, q} {
			t.Receive(q, 2*time.Second, func(_ context.Context, m *mq.Message) error { return mq.Reject(fmt.Errorf("no %s", m.Value)) })
		}
		for m, err := range q.DeadLetters(t.Ctx) {
			require.NoError(t, err)
			require.Equal(t, []any{"no 0", "Offset rejected by client.", "orders", 1}, []any{m.Reason, m.Cause, m.Topic, m.Deliveries})
			break
		}
		refs := t.Refs(q.DeadLetters(t.Ctx))
		var wg sync.WaitGroup
		for _, value := range []string{"1", "3", "7"} {
			wg.Go(func() { t.Changed(1)(q.DropLetters(t.Ctx, refs[value], t.Refs(other.DeadLetters(t.Ctx))["0"])) })
		}
		wg.Wait()
		t.Changed(2)(q.RedriveLetters(t.Ctx, refs["3"], refs["4"], refs["6"], "0-99"))
		t.RestartAll()
		require.Equal(t, "ready=2 dead=3", t.Counts(q))
		require.Equal(t, "dead=8", t.Counts(other))
		require.Equal(t, map[string]string{"0": refs["0"], "2": refs["2"], "5": refs["5"]}, t.Refs(q.DeadLetters(t.Ctx)))
		t.Changed(3)(q.Redrive(t.Ctx))
		require.Equal(t, strings.Fields("4/1 6/1 0/1 2/1 5/1"), t.Receive(q, 2*time.Second, nil))
	})
}

func TestDeleteQueue(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := queueseam.Bare(mq.QueueConfig{Priorities: 2, DeadLetters: "dead"})
		q := t.Queue(cfg)
		cfg.Name = "audit"
		other := t.Queue(cfg)
		require.NoError(t, other.Declare(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("now")}, &mq.Message{Value: []byte("soon"), Delay: 20 * time.Second}))
		t.Receive(q, 2*time.Second, func(ctx context.Context, _ *mq.Message) error {
			_, err := q.Delete(ctx)
			require.ErrorIs(t, err, mq.ErrNonEmptyGroup)
			return mq.Reject(nil)
		})
		t.Changed(1)(q.DropLetters(t.Ctx, "0-0"))
		deleted := func(q *mq.Queue, kept ...string) {
			t.Helper()
			got, err := q.Delete(t.Ctx)
			require.NoError(t, err)
			require.Equal(t, kept, got)
		}
		deleted(q, "orders", "orders.priority1", "dead")
		t.RestartAll()
		t.Elapse(20 * time.Second)
		require.Equal(t, []string{"now/1"}, t.Receive(q, 2*time.Second, nil), "a new queue starts at the oldest record")
		require.Equal(t, []string{"now/1", "soon/1"}, t.Receive(other, 2*time.Second, nil))

		require.NoError(t, t.Client.CommitOffsets(t.Ctx, "reader", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "dead", Partition: 0}: {}}))
		deleted(other, "orders", "orders.priority1", "dead")
		asking, cancel := context.WithTimeout(t.Ctx, time.Second)
		defer cancel()
		requester, err := t.Cluster.Connect(t.Ctx)
		require.NoError(t, err)
		_, _ = requester.Request(asking, "orders", &mq.Message{}) // it creates orders.replies
		require.NoError(t, requester.Close())
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Delay: 10 * time.Second}))
		deleted(q, "dead")
		_, err = t.Queue(queueseam.Bare(mq.QueueConfig{Name: "reader", Topic: "dead"})).Delete(t.Ctx)
		require.ErrorIs(t, err, mq.ErrGroupIDNotFound, "a consumer group is no queue")
		require.NoError(t, t.Client.DeleteGroups(t.Ctx, "reader"))
		require.NoError(t, q.Declare(t.Ctx))
		t.Changed(1)(q.DropLetters(t.Ctx, "0-0"))
		t.Elapse(12 * time.Second)
		require.Empty(t, t.Counts(q))
		deleted(q)
		deleted(q)

		t.Elapse(5 * time.Second)
		groups, err := t.Client.ListGroups(t.Ctx)
		require.NoError(t, err)
		require.Empty(t, groups)
		z, err := t.Cluster.Ensemble().Connect(t.Ctx)
		require.NoError(t, err)
		defer z.Close()
		var walk func(path string)
		walk = func(path string) {
			require.NotRegexp(t, "orders|dead|mail|audit", path)
			children, _, _ := z.Children(t.Ctx, path)
			for _, name := range children {
				walk(strings.TrimSuffix(path, "/") + "/" + name)
			}
		}
		walk("/")
	})
}

func TestDeleteKeepsTopicsOfOthers(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders"}))
		q := t.Queue(queueseam.Bare(mq.QueueConfig{Priorities: 2, DeadLetters: "dead"}))
		require.NoError(t, q.Declare(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}, &mq.Message{Delay: 10 * time.Second}))

		require.NoError(t, t.Queue(queueseam.Bare(mq.QueueConfig{Topic: "events"})).Send(t.Ctx, &mq.Message{}))
		c, err := t.Client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"events"}, AutoOffsetReset: mq.ResetEarliest})
		require.NoError(t, err)
		handling, cancel := context.WithTimeout(t.Ctx, 5*time.Second)
		defer cancel()
		require.NoError(t, c.Handle(handling, mq.HandleConfig{DeadLetters: "dead"}, func(context.Context, *mq.Record) error { return mq.Reject(nil) }))
		require.NoError(t, c.Close())

		kept, err := q.Delete(t.Ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"orders", "dead"}, kept)
		t.Elapse(10 * time.Second)
		require.Len(t, t.Records("orders"), 2, "a reader without a group gets the delayed message too")
		require.Len(t, t.Records("dead"), 1)

		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "orders", mq.ConfigChange{Name: "queue.owned", Value: "true"}))
		kept, err = q.Delete(t.Ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"dead"}, kept)
	})
}

func TestManagingNeedsRights(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, tt *testing.T, s *harness.Secured) {
		for _, name := range []string{"orders", "orders.replies", "dead", "dlq.probe"} {
			s.Allow("alice", mq.ACLAll, mq.ACLTopic, name)
		}
		s.Allow("alice", mq.ACLAll, mq.ACLGroup, "mail")
		t, cfg := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}, mq.QueueConfig{Name: "mail", Topic: "orders", DeadLetters: "dead"}
		own, bob := t.Queue(cfg), &harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("bob")}
		require.NoError(t, own.Declare(ctx))
		require.NoError(t, own.Send(ctx, &mq.Message{}, &mq.Message{Value: []byte("secret"), Delay: time.Hour}))
		q, ref := bob.Queue(cfg), t.Refs(own.Delayed(ctx))["secret"]
		refused := func(want error) {
			t.Helper()
			_, errPurge := q.Purge(ctx)
			_, errCancel := q.CancelDelayed(ctx, ref)
			_, errDelete := q.Delete(ctx)
			require.ErrorIs(t, errPurge, want)
			require.ErrorIs(t, errCancel, want)
			require.Error(t, errDelete)
			requireAttemptsFail(t, q, want)
			for m, err := range q.Delayed(ctx) {
				require.Nil(t, m)
				require.Error(t, err)
			}
			require.Equal(t, "ready=1 delayed=1", t.Counts(own))
		}
		refused(mq.ErrGroupAuthorizationFailed)
		all, err := bob.Client.Queues(ctx)
		require.NoError(t, err)
		require.Empty(t, all)
		s.Allow("bob", mq.ACLAll, mq.ACLGroup, "mail")
		s.Allow("bob", mq.ACLAll, mq.ACLGroup, "mail.redrive")
		s.Allow("bob", mq.ACLAll, mq.ACLGroup, "probe")
		_, err = q.Info(ctx)
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
		s.Allow("bob", mq.ACLDescribe, mq.ACLTopic, "orders")
		s.Allow("bob", mq.ACLDescribe, mq.ACLTopic, "dead")
		require.Equal(t, "ready=1 delayed=1", bob.Counts(q))
		_, err = bob.Queue(mq.QueueConfig{Name: "probe", Filter: mq.Filter{Subjects: []string{"guess"}}}).Info(ctx)
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed, "a count under a filter tells about headers")
		s.Allow("alice", mq.ACLAll, mq.ACLGroup, "probe")
		_, err = t.Queue(mq.QueueConfig{Name: "probe"}).Purge(ctx)
		require.NoError(t, err)
		_, err = bob.Queue(mq.QueueConfig{Name: "probe", Filter: mq.Filter{Subjects: []string{"guess"}}}).Info(ctx)
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed, "the filter still applies after a purge has set the queue up")
		refused(mq.ErrTopicAuthorizationFailed)

		s.Allow("bob", mq.ACLRead, mq.ACLTopic, "orders")
		require.Len(t, bob.Refs(q.Delayed(ctx)), 1)
		_, err = q.CancelDelayed(ctx, ref)
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
		_, err = q.Delete(ctx)
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
		n, err := q.Purge(ctx)
		t.Changed(2)(int(n), err)

		require.NoError(t, own.Send(ctx, &mq.Message{ID: "x"}, &mq.Message{ID: "x", Delay: time.Hour}))
		t.Changed(2)(q.Cancel(ctx, "x"))

		require.NoError(t, own.Send(ctx, keyedJob("dead", "A")))
		t.Receive(own, 2*time.Second, harness.RejectAll)
		require.NoError(t, own.Send(ctx, keyedJob("ready", "A")))
		require.ErrorIs(t, harness.LastErrorOf(q.FindKey(ctx, "A")), mq.ErrTopicAuthorizationFailed)
		cancelled, err := q.CancelKey(ctx, "A")
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed, "a dead letter may be left")
		require.Equal(t, 1, cancelled)
		s.Allow("bob", mq.ACLRead, mq.ACLTopic, "dead")
		t.Changed(1)(q.CancelKey(ctx, "A"))
	})
}

func TestDelayedMessagesOfTransactions(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		p, err := t.Client.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		transact := func(value string, outcome error, meanwhile func()) {
			require.ErrorIs(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, q.SendIn(tx, &mq.Message{Key: []byte("k"), Value: []byte(value), Delay: 20 * time.Second}))
				t.Elapse(time.Second)
				meanwhile()
				return outcome
			}), outcome)
			t.Elapse(time.Second)
		}
		var ref string
		transact("cancelled early", nil, func() { t.Changed(1)(q.CancelDelayed(t.Ctx, t.Refs(q.Delayed(t.Ctx))["cancelled early"])) })
		transact("cancelled late", nil, func() { ref = t.Refs(q.Delayed(t.Ctx))["cancelled late"] })
		transact("kept", nil, func() {})
		transact("aborted", errors.New("no"), func() {})
		require.Equal(t, "delayed=2", t.Counts(q))
		t.Changed(1)(q.CancelDelayed(t.Ctx, ref))
		require.Equal(t, []string{"kept/1"}, t.Receive(q, 25*time.Second, nil))
	})
}

// The largest message still fits its topic with the headers that hide it from purged queues.
func TestPurgeOfALargeDelayedMessage(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Configs: map[string]string{"max.message.bytes": "2000"}}))
		audit := t.Queue(mq.QueueConfig{Name: "audit"})
		require.NoError(t, audit.Declare(t.Ctx))
		require.NoError(t, audit.Send(t.Ctx, &mq.Message{Value: make([]byte, 1800), Delay: 10 * time.Second}))
		for _, name := range []string{"a", "b"} {
			n, err := t.Queue(mq.QueueConfig{Name: strings.Repeat(name, 900)}).Purge(t.Ctx)
			t.Changed(1)(int(n), err)
		}
		require.Len(t, t.Receive(audit, 15*time.Second, nil), 1)
	})
}

func TestManagingWhileABrokerDies(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 3}))
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.Ctx))
		for _, id := range t.Cluster.IDs() {
			for i := range 12 {
				require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte{byte(i)}, Delay: time.Duration(i%2) * time.Hour}))
			}
			require.NoError(t, t.Cluster.Kill(id))
			require.Equal(t, "ready=6 delayed=6", t.Counts(q))
			n, err := q.Purge(t.Ctx)
			t.Changed(12)(int(n), err)
			require.NoError(t, t.Cluster.Restart(t.Ctx, id))
			require.NoError(t, t.Cluster.Ready(t.Ctx))
		}
		require.NoError(t, t.Cluster.Kill(1))
		_, err := q.Delete(t.Ctx)
		require.NoError(t, err)
	})
}

func TestAnAbandonedQueueIsLeftAlone(t *testing.T) {
	harness.WithQueues(t, 2, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 2}))
		q := t.Queue(mq.QueueConfig{DeleteFinished: true, DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.Ctx))
		for i := range 8 {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte{byte(i)}}))
		}
		storeCalls := func() (n int) {
			page := httptest.NewRecorder()
			t.Cluster.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/?scope=broker", nil))
			for _, m := range regexp.MustCompile(`requests_total{.*"WriteShareGroupState".*} (\d+)`).FindAllStringSubmatch(page.Body.String(), -1) {
				calls, _ := strconv.Atoi(m[1])
				n += calls
			}
			return n
		}
		t.Elapse(40 * time.Second)
		before := storeCalls()
		require.Positive(t, before)
		t.Elapse(40 * time.Second)
		require.LessOrEqual(t, storeCalls()-before, 2)

		require.NoError(t, q.Send(t.Ctx, &mq.Message{TTL: 5 * time.Second}))
		t.Elapse(8 * time.Second)
		require.Len(t, t.Records("dead"), 1, "an append wakes the sweeper, and so does an expiry")
	})
}
