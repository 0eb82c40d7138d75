//go:build integration

package queue_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestRedrivePassesALetterThatIsRefused(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("first")}, &mq.Message{Value: harness.Noise(20000)}, &mq.Message{Value: []byte("last")}))
		t.Receive(q, time.Second, harness.RejectAll)
		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "orders", mq.ConfigChange{Name: "max.message.bytes", Value: "1000"}))
		for _, want := range []int{2, 0} {
			n, err := q.Redrive(t.Ctx)
			require.ErrorIs(t, err, mq.ErrMessageTooLarge)
			require.ErrorContains(t, err, "dead/0 at offset 1")
			require.Equal(t, want, n)
		}
		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "orders", mq.ConfigChange{Name: "max.message.bytes", Delete: true}))
		t.Redrive(q, 1)
		t.Redrive(q, 0)
		require.Len(t, t.Records("orders"), 6)
	})
}

// withQueuesUnder is WithQueues on one broker with its own configuration, and with a log of the client's.
func withQueuesUnder(t *testing.T, broker mq.Config, fn func(t *harness.QueueTest, log *testlog.Buffer)) {
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cluster, log := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: broker}), new(testlog.Buffer)
		c, err := mq.Connect(ctx, mq.ClientConfig{Seeds: cluster.Addrs(), Network: cluster.Network(), Logger: slog.New(slog.NewTextHandler(log, nil))})
		require.NoError(t, err)
		defer c.Close()
		fn(&harness.QueueTest{T: t, Ctx: ctx, Cluster: cluster, Client: c}, log)
	})
}

func TestRedriveProgressDoesNotExpire(t *testing.T) {
	withQueuesUnder(t, mq.Config{OffsetsRetention: time.Minute, Properties: map[string]string{"offsets.retention.check.interval.ms": "1000"}}, func(t *harness.QueueTest, _ *testlog.Buffer) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		t.Redrive(q, 0)
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		t.Receive(q, time.Second, harness.RejectAll)
		t.Redrive(q, 1)
		for _, group := range []string{"old" + share.RedriveSuffix, "billing"} { // as earlier releases commit
			require.NoError(t, t.Client.CommitOffsets(t.Ctx, group, map[mq.TopicPartition]mq.CommittedOffset{{Topic: "dead", Partition: 0}: {Offset: 1}}))
		}
		t.Pass(65 * time.Second)
		t.Redrive(q, 0)
		for group, want := range map[string]int{"old" + share.RedriveSuffix: 1, "billing": 0} {
			offsets, err := t.Client.CommittedOffsets(t.Ctx, group)
			require.NoError(t, err)
			require.Len(t, offsets, want, group)
		}
		require.Equal(t, []string{"0/1"}, t.Receive(q, time.Second, nil), "the queue's own progress has stayed too")
	})
}

func TestRedriveKeepsThePriority(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead", Priorities: 3})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Priority: 2}))
		t.Receive(q, time.Second, harness.RejectAll)
		t.Redrive(q, 1)
		var priorities []int
		t.Receive(q, time.Second, func(_ context.Context, m *mq.Message) error {
			priorities = append(priorities, m.Priority)
			return nil
		})
		require.Equal(t, []int{2}, priorities)
	})
}

func TestQueueDeclaresDeadLettersAgain(t *testing.T) {
	for _, created := range []bool{false, true} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q, key := t.Queue(mq.QueueConfig{DeadLetters: "dead", OrderByKey: true}), []byte("k")
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: key, Value: []byte("bad")}, &mq.Message{Key: key, Value: []byte("good")}))
			got := t.Receive(q, 8*time.Second, func(_ context.Context, m *mq.Message) error {
				if m.Offset > 0 {
					return nil
				}
				require.NoError(t, t.Client.DeleteTopics(t.Ctx, "dead"))
				if created {
					require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "dead"}))
				}
				return mq.Reject(nil)
			})
			require.Equal(t, strings.Fields("bad/1 good/1"), got)
			require.Len(t, t.Records("dead"), 1)
		})
	}
}

func TestReceiverReportsWhatLasts(t *testing.T) {
	withQueuesUnder(t, mq.Config{Properties: map[string]string{"group.share.max.share.sessions": "1"}}, func(t *harness.QueueTest, log *testlog.Buffer) {
		first := t.Queue(mq.QueueConfig{Name: "first"})
		require.NoError(t, first.Send(t.Ctx, harness.Numbered(1)...))
		result := t.BeginHandling(first, hang)
		require.Empty(t, t.Receive(t.Queue(mq.QueueConfig{}), 20*time.Second, nil))
		require.Equal(t, 1, log.Count("group.share.max.share.sessions"))
		require.Equal(t, 1, log.Count("WARN"))
		require.NoError(t, t.Cluster.Kill(1))
		t.Pass(15 * time.Second)
		require.Positive(t, log.Count("queue first"))
		require.NoError(t, first.Close())
		require.ErrorIs(t, <-result, mq.ErrClosed)
	})
}

func TestConcurrentRedrivesSendEachLetterOnce(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(20)...))
		want := consume(t, "billing", mq.Reject(nil))
		require.Len(t, want, 20)

		began := time.Now()
		var calls sync.WaitGroup
		var resent atomic.Int64
		for range 3 {
			calls.Go(func() {
				n, err := t.Queue(mq.QueueConfig{Name: "billing", DeadLetters: "dead.billing"}).Redrive(t.Ctx)
				assert.NoError(t, err)
				resent.Add(int64(n))
			})
		}
		calls.Wait()
		require.Less(t, time.Since(began), queueadmin.ClaimDuration, "each call releases its claim")
		require.EqualValues(t, 20, resent.Load())
		require.Equal(t, want, consume(t, "billing", nil))
	})
}

// The first caller is cut off when its copies are written, so it neither saves its marks nor releases its claim.
func TestQueueSkipsTheCopiesOfAnInterruptedRedrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		cluster.CreateTopic("orders", 3)
		qt := &harness.QueueTest{T: t, Ctx: t.Context(), Client: cluster.Connect()}
		q := qt.Queue(mq.QueueConfig{DeadLetters: "dead"})
		jobs := append(harness.Numbered(10), version("version"), copiesOf("copy", 1)[0])
		require.NoError(t, q.Send(t.Context(), append(jobs, twice("id")...)...))
		want := qt.Receive(q, time.Second, harness.RejectAll)
		require.Len(t, want, 14)

		cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "orders", Handle: func(r *mqtest.Request) kmsg.Response {
			r.Serve()
			cluster.Network.Partition("operator", mqtest.Host(1))
			cluster.Network.Reset("operator", mqtest.Host(1))
			return nil
		}})
		cutOff := harness.Must(cluster.ConnectWith(t.Context(), mq.ClientConfig{Network: cluster.Network.Host("operator")}))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := harness.Must(cutOff.NewQueue(q.Config())).Redrive(ctx)
		require.Error(t, err)
		_ = cutOff.Close() // it has no network

		qt.Redrive(q, 14)
		require.Greater(t, len(cluster.Records("orders")), 28)
		// The copies are rejected, so that no run covers the second copy of the job with Coalesce.
		require.ElementsMatch(t, want, qt.Receive(q, time.Second, harness.RejectAll))
	})
}

// consume lets a group handle the topic orders for two seconds, and returns the values.
func consume(t *harness.QueueTest, group string, verdict error) (values []string) {
	c := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"orders"}}))
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Ctx, 2*time.Second)
	defer cancel()
	require.NoError(t, c.Handle(ctx, mq.HandleConfig{DeadLetters: "dead." + group}, func(_ context.Context, r *mq.Record) error {
		values = append(values, string(r.Value))
		return verdict
	}))
	return values
}

func TestRedriveReachesOnlyTheGroupThatItNames(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(1)...))
		require.Len(t, consume(t, "audit", nil), 1)
		for _, group := range []string{"billing", "retired"} {
			require.Len(t, consume(t, group, mq.Reject(nil)), 1)
		}

		require.NoError(t, t.Client.DeleteGroups(t.Ctx, "retired"))
		retired := t.Queue(mq.QueueConfig{Name: "retired", DeadLetters: "dead.retired"})
		_, err := retired.Redrive(t.Ctx)
		require.ErrorIs(t, err, mq.ErrGroupIDNotFound)
		require.Len(t, t.Refs(retired.DeadLetters(t.Ctx)), 1)

		t.Redrive(t.Queue(mq.QueueConfig{Name: "billing", DeadLetters: "dead.billing"}), 1)
		require.Empty(t, consume(t, "audit", nil))
		require.Equal(t, []string{"0"}, consume(t, "billing", nil))
	})
}

func TestRedriveRefusesACompactedTopic(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Configs: map[string]string{"cleanup.policy": "compact,delete"}}))
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, jobsOfKey("k", "old")...))
		t.Receive(q, time.Second, harness.RejectAll)
		require.NoError(t, q.Send(t.Ctx, jobsOfKey("k", "new")...))

		_, err := q.Redrive(t.Ctx)
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
		require.ErrorContains(t, err, "DropLetters")
		require.Len(t, t.Records("orders"), 2)
		t.Changed(1)(q.DropLetters(t.Ctx, t.Refs(q.DeadLetters(t.Ctx))["old"]))
	})
}

func TestRedriveOfAKeyFailsIfItCannotSeeTheCleanupPolicy(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		jobs := harness.Must(s.Admin.NewQueue(mq.JobQueue("mail")))
		require.NoError(t, jobs.Send(ctx, jobsOfKey("k", "old")...))
		brief, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		require.NoError(t, jobs.Receive(brief, func(context.Context, *mq.Message) error { return mq.Reject(nil) }))

		s.Allow("alice", mq.ACLRead, mq.ACLTopic, "*")
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "*")
		s.Allow("alice", mq.ACLAll, mq.ACLGroup, "*")
		asAlice := harness.Must(s.As("alice").NewQueue(mq.JobQueue("mail")))
		_, err := asAlice.Redrive(ctx)
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
		require.ErrorContains(t, err, "DescribeConfigs on topic mail")

		s.Allow("alice", mq.ACLDescribeConfigs, mq.ACLTopic, "mail")
		require.Equal(t, 1, harness.Must(asAlice.Redrive(ctx)))
	})
}
