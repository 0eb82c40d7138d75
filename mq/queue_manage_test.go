package mq

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/zk"
)

// counts returns the counts of a queue that are not 0.
func (t *queueTest) counts(q *Queue) string {
	t.Helper()
	i, err := q.Info(t.ctx)
	require.NoError(t, err)
	var out []string
	for n, count := range []int64{i.Ready, i.Locked, i.Retrying, i.Blocked, i.Delayed, i.Dying, i.Dead, int64(i.Receivers)} {
		if count != 0 {
			out = append(out, fmt.Sprint(strings.Fields("ready locked retrying blocked delayed dying dead receivers")[n], "=", count))
		}
	}
	return strings.Join(out, " ")
}

// refs returns the Ref of each listed message by its value.
func (t *queueTest) refs(list iter.Seq2[*ListedMessage, error]) map[string]string {
	t.Helper()
	refs := map[string]string{}
	for m, err := range list {
		require.NoError(t, err)
		refs[string(m.Value)] = m.Ref
	}
	return refs
}

// restartAll kills and restarts one broker after the other, so that every partition changes its leader.
func (t *queueTest) restartAll() {
	for _, id := range t.cluster.IDs() {
		require.NoError(t, t.cluster.Kill(id))
		require.NoError(t, t.cluster.Restart(t.ctx, id))
		require.NoError(t, t.cluster.Ready(t.ctx))
	}
}

// elapse lets the time of the test's bubble pass.
func (t *queueTest) elapse(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (t *queueTest) changed(want int) func(int, error) {
	return func(n int, err error) {
		t.Helper()
		require.NoError(t, err)
		require.Equal(t, want, n)
	}
}

func TestQueueCountsAndPurge(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q := t.queue(QueueConfig{Priorities: 2, OrderByKey: true, Concurrency: 4, DeadLetters: "dead", Filter: Filter{Subjects: []string{"mine"}}})
		other := t.queue(QueueConfig{Name: "audit", Priorities: 2})
		send := func(value string, m Message) {
			m.Key, m.Value = []byte(value), []byte(value)
			setDefault(&m.Subject, "mine")
			require.NoError(t, q.Send(t.ctx, &m))
		}
		for value := range strings.FieldsSeq("slow slow slow later") {
			send(value, Message{})
		}
		send("bad", Message{Priority: 1})
		send("foreign", Message{Subject: "theirs"})
		send("delayed", Message{Delay: time.Minute, Priority: 1})
		send("delayed foreign", Message{Delay: time.Minute, Subject: "theirs"})
		require.Equal(t, "ready=5 delayed=1", t.counts(q), "before the queue is declared")
		require.NoError(t, other.Declare(t.ctx))

		release, receiving := make(chan struct{}), make(chan []string)
		go func() {
			receiving <- t.receive(q, 20*time.Second, func(_ context.Context, m *Message) error {
				if string(m.Value) == "slow" {
					<-release
				}
				return map[string]error{"later": RetryAfter(time.Minute, nil), "bad": Reject(nil)}[string(m.Value)]
			})
		}()
		t.elapse(5 * time.Second)
		require.NoError(t, q.Pause(t.ctx))
		send("unread", Message{})
		send("unread foreign", Message{Subject: "theirs"})
		require.Equal(t, "ready=1 locked=1 retrying=1 blocked=2 delayed=1 dead=1 receivers=1", t.counts(q))
		all, err := t.c.Queues(t.ctx)
		require.NoError(t, err)
		require.Len(t, all, 2)
		require.InDelta(t, 5.5, all[0].Oldest.Seconds(), 1)
		all[0].Oldest = 0
		require.Equal(t, QueueInfo{Name: "audit", Topics: []string{"orders"}, Priorities: 2, Ready: 8, Delayed: 2}, all[0])
		require.True(t, all[1].Paused)
		page := httptest.NewRecorder()
		t.cluster.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
		require.Contains(t, page.Body.String(), `vivarium_queue_messages_blocked{queue="mail:eu"} 2`)

		n, err := q.Purge(t.ctx)
		t.changed(5)(int(n), err)
		require.NoError(t, q.Resume(t.ctx))
		send("slow", Message{})
		t.elapse(2 * time.Second)
		require.Equal(t, "locked=1 blocked=1 dead=1 receivers=1", t.counts(q), "the key stays held")
		close(release)
		require.ElementsMatch(t, strings.Fields("slow/1 later/1 bad/1 slow/1"), <-receiving)

		t.restartAll()
		t.elapse(time.Minute)
		require.Equal(t, "dead=1", t.counts(q))
		require.Empty(t, t.receive(q, 3*time.Second, nil))
		require.Equal(t, "ready=11", t.counts(other))
		_, err = t.c.Queues(t.ctx, "nobody")
		require.ErrorIs(t, err, ErrGroupIDNotFound)
	})
}

func TestQueueCountsOnlyMessages(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{Name: "q\xff"})
		require.NoError(t, q.Send(t.ctx, numbered(200)...))
		p, err := t.c.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		for _, outcome := range []error{nil, errors.New("no")} {
			require.ErrorIs(t, p.Transact(t.ctx, func(tx *Transaction) error {
				require.NoError(t, tx.Send(&Record{Topic: "orders"}))
				t.elapse(time.Second)
				require.Contains(t, t.counts(q), "blocked=1")
				return outcome
			}), outcome)
		}
		t.elapse(time.Second)
		require.NoError(t, q.Declare(t.ctx))
		require.Equal(t, "ready=201", t.counts(q))
		_, err = t.c.DeleteRecords(t.ctx, "orders", map[int32]int64{0: 130})
		require.NoError(t, err)
		require.Equal(t, "ready=71", t.counts(q))
		n, err := q.Purge(t.ctx)
		t.changed(71)(int(n), err)
		require.Empty(t, t.counts(q))
	})
}

func TestCancelDelayed(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		messages := numbered(1200)
		for _, m := range messages {
			m.Delay, m.Key, m.ID = time.Minute, []byte("k"), string(m.Value)
		}
		require.NoError(t, q.Send(t.ctx, messages...))
		refs := t.refs(q.Delayed(t.ctx))
		require.Len(t, refs, 1200)
		var toCancel []string
		for _, m := range messages[3:] {
			toCancel = append(toCancel, refs[string(m.Value)])
		}
		t.changed(1197)(q.CancelDelayed(t.ctx, toCancel...))
		t.restartAll()
		t.changed(1)(q.CancelDelayed(t.ctx, refs["1"], refs["3"], "77-0"))
		_, err := q.CancelDelayed(t.ctx, refs["0"], "x")
		require.ErrorIs(t, err, ErrInvalidRequest)
		require.Equal(t, "delayed=2", t.counts(q))
		left, err := t.c.DelayedMessages(t.ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.Len(t, left, 2)
		t.elapse(time.Minute)
		require.Equal(t, []string{"0/1", "2/1"}, t.receive(q, 3*time.Second, nil))
		t.changed(0)(q.CancelDelayed(t.ctx, refs["0"]))
	})
}

func TestRefOutlastsAMove(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Key: []byte("k"), Value: []byte("late"), Delay: time.Hour}))
		ref := t.refs(q.Delayed(t.ctx))["late"]
		soon := &Message{Key: []byte("k"), Delay: time.Second}
		for _, n := range []int{10_100, 1} {
			require.NoError(t, q.Send(t.ctx, slices.Repeat([]*Message{soon}, n)...))
			t.elapse(3 * time.Second)
		}
		left, err := t.c.DelayedMessages(t.ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.True(t, left[0].Moved)
		t.changed(1)(q.CancelDelayed(t.ctx, ref))
		t.elapse(3 * time.Second)
		starts, err := t.c.ListOffsets(t.ctx, delay.Topic, OffsetEarliest)
		require.NoError(t, err)
		require.Greater(t, starts[left[0].WaitsIn].Offset, left[0].Offset, "a cancelled message pins the log")
	})
}

func TestChosenDeadLetters(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q, other := t.queue(QueueConfig{DeadLetters: "dead"}), t.queue(QueueConfig{Name: "audit", DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, numbered(8)...))
		for _, q := range []*Queue{other, q} {
			t.receive(q, 2*time.Second, func(_ context.Context, m *Message) error { return Reject(fmt.Errorf("no %s", m.Value)) })
		}
		for m, err := range q.DeadLetters(t.ctx) {
			require.NoError(t, err)
			require.Equal(t, []any{"no 0", "Offset rejected by client.", "orders", 1}, []any{m.Reason, m.Cause, m.Topic, m.Deliveries})
			break
		}
		refs := t.refs(q.DeadLetters(t.ctx))
		var wg sync.WaitGroup
		for _, value := range []string{"1", "3", "7"} {
			wg.Go(func() { t.changed(1)(q.DropLetters(t.ctx, refs[value], t.refs(other.DeadLetters(t.ctx))["0"])) })
		}
		wg.Wait()
		t.changed(2)(q.RedriveLetters(t.ctx, refs["3"], refs["4"], refs["6"], "0-99"))
		t.restartAll()
		require.Equal(t, "ready=2 dead=3", t.counts(q))
		require.Equal(t, "dead=8", t.counts(other))
		require.Equal(t, map[string]string{"0": refs["0"], "2": refs["2"], "5": refs["5"]}, t.refs(q.DeadLetters(t.ctx)))
		t.changed(3)(q.Redrive(t.ctx))
		require.Equal(t, strings.Fields("4/1 6/1 0/1 2/1 5/1"), t.receive(q, 2*time.Second, nil))
	})
}

func TestDeleteQueue(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		cfg := QueueConfig{Priorities: 2, DeadLetters: "dead"}
		q := t.queue(cfg)
		cfg.Name = "audit"
		other := t.queue(cfg)
		require.NoError(t, other.Declare(t.ctx))
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("now")}, &Message{Value: []byte("soon"), Delay: 20 * time.Second}))
		t.receive(q, 2*time.Second, func(ctx context.Context, _ *Message) error {
			_, err := q.Delete(ctx)
			require.ErrorIs(t, err, ErrNonEmptyGroup)
			return Reject(nil)
		})
		t.changed(1)(q.DropLetters(t.ctx, "0-0"))
		deleted := func(q *Queue, kept ...string) {
			t.Helper()
			got, err := q.Delete(t.ctx)
			require.NoError(t, err)
			require.Equal(t, kept, got)
		}
		deleted(q, "orders", "orders.priority1", "dead")
		t.restartAll()
		t.elapse(20 * time.Second)
		require.Equal(t, []string{"now/1"}, t.receive(q, 2*time.Second, nil), "a new queue starts at the oldest record")
		require.Equal(t, []string{"now/1", "soon/1"}, t.receive(other, 2*time.Second, nil))

		require.NoError(t, t.c.CommitOffsets(t.ctx, "reader", map[TopicPartition]CommittedOffset{{"dead", 0}: {}}))
		deleted(other, "orders", "orders.priority1", "dead")
		asking, cancel := context.WithTimeout(t.ctx, time.Second)
		defer cancel()
		requester, err := t.cluster.Connect(t.ctx)
		require.NoError(t, err)
		_, _ = requester.Request(asking, "orders", &Message{}) // it creates orders.replies
		require.NoError(t, requester.Close())
		require.NoError(t, q.Send(t.ctx, &Message{Delay: 10 * time.Second}))
		deleted(q, "dead")
		_, err = t.queue(QueueConfig{Name: "reader", Topic: "dead"}).Delete(t.ctx)
		require.ErrorIs(t, err, ErrGroupIDNotFound, "a consumer group is no queue")
		require.NoError(t, t.c.DeleteGroups(t.ctx, "reader"))
		require.NoError(t, q.Declare(t.ctx))
		t.changed(1)(q.DropLetters(t.ctx, "0-0"))
		t.elapse(12 * time.Second)
		require.Empty(t, t.counts(q))
		deleted(q)
		deleted(q)

		t.elapse(5 * time.Second)
		groups, err := t.c.ListGroups(t.ctx)
		require.NoError(t, err)
		require.Empty(t, groups)
		z, err := t.cluster.Ensemble().Connect(t.ctx)
		require.NoError(t, err)
		defer z.Close()
		var walk func(path string)
		walk = func(path string) {
			require.NotRegexp(t, "orders|dead|mail|audit", path)
			children, _, _ := z.Children(t.ctx, path)
			for _, name := range children {
				walk(strings.TrimSuffix(path, "/") + "/" + name)
			}
		}
		walk("/")
	})
}

func TestDeleteKeepsTopicsOfOthers(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders"}))
		q := t.queue(QueueConfig{Priorities: 2, DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.ctx))
		require.NoError(t, q.Send(t.ctx, &Message{}, &Message{Delay: 10 * time.Second}))

		require.NoError(t, t.queue(QueueConfig{Topic: "events"}).Send(t.ctx, &Message{}))
		c, err := t.c.NewConsumer(ConsumerConfig{Group: "billing", Topics: []string{"events"}, AutoOffsetReset: ResetEarliest})
		require.NoError(t, err)
		handling, cancel := context.WithTimeout(t.ctx, 5*time.Second)
		defer cancel()
		require.NoError(t, c.Handle(handling, HandleConfig{DeadLetters: "dead"}, func(context.Context, *Record) error { return Reject(nil) }))
		require.NoError(t, c.Close())

		kept, err := q.Delete(t.ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"orders", "dead"}, kept)
		t.elapse(10 * time.Second)
		require.Len(t, t.records("orders"), 2, "a reader without a group gets the delayed message too")
		require.Len(t, t.records("dead"), 1)

		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "orders", ConfigChange{Name: "queue.owned", Value: "true"}))
		kept, err = q.Delete(t.ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"dead"}, kept)
	})
}

func TestManagingNeedsRights(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		for _, name := range []string{"orders", "orders.replies", "dead"} {
			s.allow("alice", ACLAll, ACLTopic, name)
		}
		s.allow("alice", ACLAll, ACLGroup, "mail")
		t, cfg := &queueTest{tt, ctx, s.Cluster, s.as("alice")}, QueueConfig{Name: "mail", Topic: "orders", DeadLetters: "dead"}
		own, bob := t.queue(cfg), &queueTest{tt, ctx, s.Cluster, s.as("bob")}
		require.NoError(t, own.Declare(ctx))
		require.NoError(t, own.Send(ctx, &Message{}, &Message{Value: []byte("secret"), Delay: time.Hour}))
		q, ref := bob.queue(cfg), t.refs(own.Delayed(ctx))["secret"]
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
			require.Equal(t, "ready=1 delayed=1", t.counts(own))
		}
		refused(ErrGroupAuthorizationFailed)
		all, err := bob.c.Queues(ctx)
		require.NoError(t, err)
		require.Empty(t, all)
		s.allow("bob", ACLAll, ACLGroup, "mail")
		s.allow("bob", ACLAll, ACLGroup, "mail.redrive")
		s.allow("bob", ACLAll, ACLGroup, "probe")
		_, err = q.Info(ctx)
		require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
		s.allow("bob", ACLDescribe, ACLTopic, "orders")
		s.allow("bob", ACLDescribe, ACLTopic, "dead")
		require.Equal(t, "ready=1 delayed=1", bob.counts(q))
		_, err = bob.queue(QueueConfig{Name: "probe", Filter: Filter{Subjects: []string{"guess"}}}).Info(ctx)
		require.ErrorIs(t, err, ErrTopicAuthorizationFailed, "a count under a filter tells about headers")
		refused(ErrTopicAuthorizationFailed)

		s.allow("bob", ACLRead, ACLTopic, "orders")
		require.Len(t, bob.refs(q.Delayed(ctx)), 1)
		_, err = q.CancelDelayed(ctx, ref)
		require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
		_, err = q.Delete(ctx)
		require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
		n, err := q.Purge(ctx)
		t.changed(2)(int(n), err)

		require.NoError(t, own.Send(ctx, &Message{ID: "x"}, &Message{ID: "x", Delay: time.Hour}))
		t.changed(2)(q.Cancel(ctx, "x"))
	})
}

func TestDelayedMessagesOfTransactions(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		p, err := t.c.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		transact := func(value string, outcome error, meanwhile func()) {
			require.ErrorIs(t, p.Transact(t.ctx, func(tx *Transaction) error {
				require.NoError(t, q.SendIn(tx, &Message{Key: []byte("k"), Value: []byte(value), Delay: 20 * time.Second}))
				t.elapse(time.Second)
				meanwhile()
				return outcome
			}), outcome)
			t.elapse(time.Second)
		}
		var ref string
		transact("cancelled early", nil, func() { t.changed(1)(q.CancelDelayed(t.ctx, t.refs(q.Delayed(t.ctx))["cancelled early"])) })
		transact("cancelled late", nil, func() { ref = t.refs(q.Delayed(t.ctx))["cancelled late"] })
		transact("kept", nil, func() {})
		transact("aborted", errors.New("no"), func() {})
		require.Equal(t, "delayed=2", t.counts(q))
		t.changed(1)(q.CancelDelayed(t.ctx, ref))
		require.Equal(t, []string{"kept/1"}, t.receive(q, 25*time.Second, nil))
	})
}

// The largest message still fits its topic with the headers that hide it from purged queues.
func TestPurgeOfALargeDelayedMessage(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Configs: map[string]string{"max.message.bytes": "2000"}}))
		audit := t.queue(QueueConfig{Name: "audit"})
		require.NoError(t, audit.Declare(t.ctx))
		require.NoError(t, audit.Send(t.ctx, &Message{Value: make([]byte, 1800), Delay: 10 * time.Second}))
		for _, name := range []string{"a", "b"} {
			n, err := t.queue(QueueConfig{Name: strings.Repeat(name, 900)}).Purge(t.ctx)
			t.changed(1)(int(n), err)
		}
		require.Len(t, t.receive(audit, 15*time.Second, nil), 1)
	})
}

func TestManagingWhileABrokerDies(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 3}))
		q := t.queue(QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.ctx))
		for _, id := range t.cluster.IDs() {
			for i := range 12 {
				require.NoError(t, q.Send(t.ctx, &Message{Key: []byte{byte(i)}, Delay: time.Duration(i%2) * time.Hour}))
			}
			require.NoError(t, t.cluster.Kill(id))
			require.Equal(t, "ready=6 delayed=6", t.counts(q))
			n, err := q.Purge(t.ctx)
			t.changed(12)(int(n), err)
			require.NoError(t, t.cluster.Restart(t.ctx, id))
			require.NoError(t, t.cluster.Ready(t.ctx))
		}
		require.NoError(t, t.cluster.Kill(1))
		_, err := q.Delete(t.ctx)
		require.NoError(t, err)
	})
}

func TestManagingBesideAnEarlierRelease(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, numbered(2)...))
		t.receive(q, 2*time.Second, func(context.Context, *Message) error { return Reject(nil) })
		z, err := t.cluster.Ensemble().Connect(t.ctx)
		require.NoError(t, err)
		defer z.Close()
		earlier := zklayout.Incarnation{Features: zklayout.Features{Queues: true, ReceiverConfigs: true}}
		_, err = z.Set(t.ctx, zklayout.IncarnationPath(1), zklayout.EncodeIncarnation(earlier), zk.AnyVersion)
		require.NoError(t, err)
		t.elapse(time.Second)
		began := time.Now()
		second := func(_ any, err error) error { return err }
		for what, err := range map[string]error{
			"counting": second(q.Info(t.ctx)), "purging": second(q.Purge(t.ctx)), "deleting": second(q.Delete(t.ctx)), "cancelling": second(q.CancelDelayed(t.ctx, "0-0")),
		} {
			require.ErrorIs(t, err, errors.ErrUnsupported)
			require.ErrorContains(t, err, what)
		}
		requireAttemptsFail(t, q, errors.ErrUnsupported)
		require.Less(t, time.Since(began), time.Second, "in the bubble's time: nothing was retried")
		t.changed(1)(q.DropLetters(t.ctx, "0-1"))
		t.changed(1)(q.Redrive(t.ctx))

		earlier.Features.Management = true
		_, err = z.Set(t.ctx, zklayout.IncarnationPath(1), zklayout.EncodeIncarnation(earlier), zk.AnyVersion)
		require.NoError(t, err)
		t.elapse(time.Second)
		require.NoError(t, second(q.Info(t.ctx)))
		requireFindAndCancelFail(t, q, errors.ErrUnsupported)
	})
}

func TestManagingOnOtherBrokers(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := newFakeCluster(t, 1).connect()
		_, err := c.Queues(ctx)
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorContains(t, err, "counting the messages of queues")
		other := &queueTest{T: t, ctx: ctx, c: c}
		requireFindAndCancelFail(other, other.queue(QueueConfig{}), errors.ErrUnsupported)
		require.NoError(t, ctx.Err(), "it was retried")
	})
}

func TestAnAbandonedQueueIsLeftAlone(t *testing.T) {
	withQueues(t, 2, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 2}))
		q := t.queue(QueueConfig{DeleteFinished: true, DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.ctx))
		for i := range 8 {
			require.NoError(t, q.Send(t.ctx, &Message{Key: []byte{byte(i)}}))
		}
		storeCalls := func() (n int) {
			page := httptest.NewRecorder()
			t.cluster.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/?scope=broker", nil))
			for _, m := range regexp.MustCompile(`requests_total{.*"WriteShareGroupState".*} (\d+)`).FindAllStringSubmatch(page.Body.String(), -1) {
				calls, _ := strconv.Atoi(m[1])
				n += calls
			}
			return n
		}
		t.elapse(40 * time.Second)
		before := storeCalls()
		require.Positive(t, before)
		t.elapse(40 * time.Second)
		require.LessOrEqual(t, storeCalls()-before, 2)

		require.NoError(t, q.Send(t.ctx, &Message{TTL: 5 * time.Second}))
		t.elapse(8 * time.Second)
		require.Len(t, t.records("dead"), 1, "an append wakes the sweeper, and so does an expiry")
	})
}
