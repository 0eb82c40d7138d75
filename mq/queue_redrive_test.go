package mq

import (
	"bytes"
	"context"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func rejectAll(context.Context, *Message) error { return Reject(nil) }

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func (t *queueTest) redrive(q *Queue, want int) {
	t.Helper()
	n, err := q.Redrive(t.ctx)
	require.NoError(t, err)
	require.Equal(t, want, n)
}

func TestMessageThatWasAcceptedFitsOnEveryWay(t *testing.T) {
	for name, c := range map[string]struct {
		limit, deadLimit string
		codec            Compression
		value            []byte
	}{
		"the largest of Send":    {"1048588", "", CompressionNone, noise(messageBytesMax - 92)},
		"at the topic's limit":   {"10000", "", CompressionNone, noise(10000 - 72)},
		"compressed":             {"10000", "", CompressionGzip, make([]byte, 2<<20)},
		"a small topic for dead": {"100000", "1000", CompressionNone, noise(50000)},
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *queueTest) {
				require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Configs: map[string]string{keyBatchBytesMax: c.limit}}))
				if c.deadLimit != "" {
					require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "dead", Configs: map[string]string{keyBatchBytesMax: c.deadLimit}}))
				}
				p, err := t.c.NewProducer(ProducerConfig{Compression: c.codec, BatchBytesMax: requestBytesMax})
				require.NoError(t, err)
				values := [][]byte{[]byte("first"), c.value, []byte("last")}
				for _, v := range values {
					require.NoError(t, p.SendSync(t.ctx, &Record{Topic: "orders", Value: v}))
				}
				q := t.queue(QueueConfig{DeadLetters: "dead"})
				for range 2 {
					t.receive(q, 2*time.Second, rejectAll)
					t.redrive(q, 3)
					t.redrive(q, 0)
				}
				got := t.records("orders")
				require.Len(t, got, 9)
				if c.deadLimit == "" { // a letter may be refused until its topic has grown
					for i, r := range got {
						require.True(t, bytes.Equal(values[i%3], r.Value), i)
					}
				}
			})
		})
	}
}

func TestTopicLimitHasSlackOnlyForWhatComesAgain(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Configs: map[string]string{keyBatchBytesMax: "10000"}}))
		p, marked := t.queue(QueueConfig{}).producer, []Header{{share.HeaderQueueTopic, []byte("orders")}}
		require.ErrorIs(t, p.sendAnySize(t.ctx, &Record{Topic: "orders", Value: noise(10000)}), ErrMessageTooLarge)
		require.ErrorIs(t, p.sendAnySize(t.ctx, &Record{Topic: "orders", Value: noise(17000), Headers: marked}), ErrMessageTooLarge)
		require.NoError(t, p.SendSync(t.ctx, &Record{Topic: "orders", Value: noise(10000 - 72), Headers: marked}))
		require.ErrorIs(t, p.SendSync(t.ctx, &Record{Topic: "orders", Value: noise(10000 - 60), Headers: marked}), ErrMessageTooLarge, "the header makes room only for itself")
		copied := []Header{{share.HeaderQueueTopic, []byte("other")}}
		require.ErrorIs(t, p.SendSync(t.ctx, &Record{Topic: "orders", Value: noise(10000 - 72), Headers: copied}), ErrMessageTooLarge, "it was redriven elsewhere")
	})
}

func TestRedrivePassesALetterThatIsRefused(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("first")}, &Message{Value: noise(20000)}, &Message{Value: []byte("last")}))
		t.receive(q, time.Second, rejectAll)
		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "orders", ConfigChange{Name: keyBatchBytesMax, Value: "1000"}))
		for _, want := range []int{2, 0} {
			n, err := q.Redrive(t.ctx)
			require.ErrorIs(t, err, ErrMessageTooLarge)
			require.ErrorContains(t, err, "dead/0 at offset 1")
			require.Equal(t, want, n)
		}
		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "orders", ConfigChange{Name: keyBatchBytesMax, Delete: true}))
		t.redrive(q, 1)
		t.redrive(q, 0)
		require.Len(t, t.records("orders"), 6)
	})
}

func TestEveryOtherLetterIsChosen(t *testing.T) {
	const letters = 2400 // their marks outgrow offset.metadata.max.bytes
	withQueues(t, 1, func(t *queueTest) {
		q, dead := t.queue(QueueConfig{DeadLetters: "dead"}), TopicPartition{"dead", 0}
		require.NoError(t, q.Declare(t.ctx))
		var even []string
		for i := range int64(letters) {
			require.NoError(t, q.producer.Send(t.ctx, &Record{Topic: "dead", Headers: []Header{{share.LetterGroup, []byte(q.cfg.Name)}}}, nil))
			if i%2 == 0 {
				even = append(even, refOf(0, i))
			}
		}
		require.NoError(t, q.producer.Flush(t.ctx))
		t.changed(1100)(q.RedriveLetters(t.ctx, even[:1100]...))
		t.restartBroker()
		t.changed(100)(q.DropLetters(t.ctx, even...))
		require.Equal(t, "ready=1100 dead=1200", t.counts(q))
		t.redrive(q, 1200)
		require.Equal(t, "ready=2300", t.counts(q))

		// A copy of the cluster commits the marks as any offset. These leave no room, and letters 0 to 2 are open.
		full := map[TopicPartition]CommittedOffset{dead: {Metadata: "v1.3" + strings.Repeat(".1", 16_301)}}
		require.NoError(t, t.c.CommitOffsets(t.ctx, q.cfg.Name+share.RedriveSuffix, full))
		require.ErrorIs(t, t.c.CommitOffsets(t.ctx, "billing", full), ErrOffsetMetadataTooLarge)
		n, err := q.RedriveLetters(t.ctx, "0-1")
		require.ErrorIs(t, err, ErrOffsetMetadataTooLarge)
		require.Zero(t, n)
		t.changed(3)(q.RedriveLetters(t.ctx, "0-0", "0-1", "0-2"))
	})
}

// withQueuesUnder is withQueues on one broker with its own configuration, and with a log of the client's.
func withQueuesUnder(t *testing.T, broker Config, fn func(t *queueTest, log *testlog.Buffer)) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cluster, log := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Broker: broker}), new(testlog.Buffer)
		c, err := Connect(ctx, ClientConfig{Seeds: cluster.Addrs(), Network: cluster.Network(), Logger: slog.New(slog.NewTextHandler(log, nil))})
		require.NoError(t, err)
		defer c.Close()
		fn(&queueTest{T: t, ctx: ctx, cluster: cluster, c: c}, log)
	})
}

func TestRedriveProgressDoesNotExpire(t *testing.T) {
	withQueuesUnder(t, Config{OffsetsRetention: time.Minute, Properties: map[string]string{"offsets.retention.check.interval.ms": "1000"}}, func(t *queueTest, _ *testlog.Buffer) {
		q := t.queue(QueueConfig{DeadLetters: "dead"})
		t.redrive(q, 0)
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		t.receive(q, time.Second, rejectAll)
		t.redrive(q, 1)
		for _, group := range []string{"old" + share.RedriveSuffix, "billing"} { // as earlier releases commit
			require.NoError(t, t.c.CommitOffsets(t.ctx, group, map[TopicPartition]CommittedOffset{{"dead", 0}: {Offset: 1}}))
		}
		t.pass(65 * time.Second)
		t.redrive(q, 0)
		for group, want := range map[string]int{"old" + share.RedriveSuffix: 1, "billing": 0} {
			offsets, err := t.c.CommittedOffsets(t.ctx, group)
			require.NoError(t, err)
			require.Len(t, offsets, want, group)
		}
		require.Equal(t, []string{"0/1"}, t.receive(q, time.Second, nil), "the queue's own progress has stayed too")
	})
}

func TestRedriveKeepsThePriority(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeadLetters: "dead", Priorities: 3})
		require.NoError(t, q.Send(t.ctx, &Message{Priority: 2}))
		t.receive(q, time.Second, rejectAll)
		t.redrive(q, 1)
		var priorities []int
		t.receive(q, time.Second, func(_ context.Context, m *Message) error {
			priorities = append(priorities, m.Priority)
			return nil
		})
		require.Equal(t, []int{2}, priorities)
	})
}

func TestCopyOfRedrivenRecordIsForEveryQueue(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, second := t.queue(QueueConfig{DeadLetters: "dead"}), t.queue(QueueConfig{Name: "second", Topic: "out"})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		t.receive(q, time.Second, rejectAll)
		t.redrive(q, 1)
		require.NoError(t, second.Send(t.ctx))
		r := t.records("orders")[1]
		require.NoError(t, q.producer.SendSync(t.ctx, &Record{Topic: "out", Value: r.Value, Headers: r.Headers}))
		require.Equal(t, []string{"0/1"}, t.receive(second, time.Second, nil))
	})
}

func TestQueueDeclaresDeadLettersAgain(t *testing.T) {
	for _, created := range []bool{false, true} {
		withQueues(t, 1, func(t *queueTest) {
			q, key := t.queue(QueueConfig{DeadLetters: "dead", OrderByKey: true}), []byte("k")
			require.NoError(t, q.Send(t.ctx, &Message{Key: key, Value: []byte("bad")}, &Message{Key: key, Value: []byte("good")}))
			got := t.receive(q, 8*time.Second, func(_ context.Context, m *Message) error {
				if m.Offset > 0 {
					return nil
				}
				require.NoError(t, t.c.DeleteTopics(t.ctx, "dead"))
				if created {
					require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "dead"}))
				}
				return Reject(nil)
			})
			require.Equal(t, strings.Fields("bad/1 good/1"), got)
			require.Len(t, t.records("dead"), 1)
		})
	}
}

func TestQueueAndRequestDeclareTheirTopicsAgain(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		for _, m := range []*Message{{}, {}, {Delay: time.Millisecond}} {
			require.NoError(t, q.Send(t.ctx, m))
			t.pass(time.Second)
			require.Len(t, t.records("orders"), 1, m.Delay)
			require.NoError(t, t.c.DeleteTopics(t.ctx, "orders"))
			t.pass(time.Millisecond) // until the broker has closed the log
		}
		require.NoError(t, t.c.cluster.Refresh(t.ctx))
		t.pass(10 * time.Second)
		require.True(t, t.c.missing("orders"), "an idle queue leaves its topic deleted")

		require.NoError(t, q.Send(t.ctx, &Message{}))
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders.replies", Partitions: 50}))
		result := t.beginHandling(q, func(ctx context.Context, m *Message) error {
			if m.replyTo == "" {
				return nil
			}
			return m.Reply(ctx, &Message{})
		})
		for i, topic := range []string{"orders.replies", "orders.replies", "orders", ""} {
			_, err := t.c.Request(t.ctx, "orders", &Message{})
			require.NoError(t, err)
			if topic != "" {
				require.NoError(t, t.c.DeleteTopics(t.ctx, topic))
				t.pass(time.Duration(btoi(i != 1))*3*time.Second + time.Millisecond)
			}
		}
		require.NoError(t, q.Close())
		require.ErrorIs(t, <-result, ErrClosed)
	})
}

func TestReceiverReportsWhatLasts(t *testing.T) {
	withQueuesUnder(t, Config{Properties: map[string]string{"group.share.max.share.sessions": "1"}}, func(t *queueTest, log *testlog.Buffer) {
		first := t.queue(QueueConfig{Name: "first"})
		require.NoError(t, first.Send(t.ctx, numbered(1)...))
		result := t.beginHandling(first, hang)
		require.Empty(t, t.receive(t.queue(QueueConfig{}), 20*time.Second, nil))
		require.Equal(t, 1, log.Count("group.share.max.share.sessions"))
		require.Equal(t, 1, log.Count("WARN"))
		require.NoError(t, t.cluster.Kill(1))
		t.pass(15 * time.Second)
		require.Positive(t, log.Count("queue first"))
		require.NoError(t, first.Close())
		require.ErrorIs(t, <-result, ErrClosed)
	})
}
