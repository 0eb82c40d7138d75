package mq

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// sendSkewed sends a compressed record from a clock that is off.
func (t *queueTest) sendSkewed(skew time.Duration, value string, headers ...Header) {
	p, err := t.c.NewProducer(ProducerConfig{Compression: CompressionZstd})
	require.NoError(t, err)
	defer p.Close()
	require.NoError(t, p.SendSync(t.ctx, &Record{Topic: "orders", Key: make([]byte, 500), Value: []byte(value), Timestamp: time.Now().Add(skew), Headers: headers}))
}

func TestQueueGoesByTheBrokersClocks(t *testing.T) {
	withLoggedQueues(t, 3, func(t *queueTest, _ *lines) {
		q := t.queue(QueueConfig{DuplicateWindow: 10 * time.Second, DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.ctx))
		began, id := time.Now(), Header{share.HeaderID, []byte("x")}
		t.sendSkewed(-time.Minute, "behind", numberHeader(share.HeaderTTL, 30_000))
		t.sendSkewed(time.Minute, "ahead", numberHeader(share.HeaderTTL, 1000))
		t.sendSkewed(-time.Minute, "first", id)
		t.sendSkewed(time.Minute, "again", id)
		t.sendSkewed(-time.Minute, "plain")
		require.NoError(t, t.cluster.Kill(t.cluster.Leader("orders", 0)))
		t.pass(3 * time.Second)
		require.Equal(t, strings.Fields("behind/1 first/1 plain/1"), t.receive(q, 3*time.Second, nil))
		records := t.records("orders")
		require.WithinDuration(t, began.Add(-time.Minute), records[0].Timestamp, time.Second, "consumers keep the sender's timestamp")
		require.Empty(t, records[4].Headers)

		t.pass(time.Minute)
		t.sendSkewed(-time.Hour, "forwarded", records[0].Headers...)
		require.Equal(t, []string{"forwarded/1"}, t.receive(q, time.Second, nil), "the time of another record's append means nothing")
	})
}

func TestFetchedMessageExpiresByTheBrokersClock(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{InFlightMax: 10})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("slow")}))
		t.sendSkewed(time.Hour, "ahead", numberHeader(share.HeaderTTL, 300))
		t.sendSkewed(-time.Hour, "behind", numberHeader(share.HeaderTTL, 30_000))
		got := t.receive(q, 2*time.Second, func(ctx context.Context, _ *Message) error { return t.c.sleep(ctx, 500*time.Millisecond) })
		require.Equal(t, strings.Fields("slow/1 behind/1"), got)
	})
}

func TestMessagesExpireWithoutAReceiver(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		cfg := only("mail")
		cfg.DeadLetters, cfg.OrderByKey, cfg.Priorities = "dead", true, 2
		q := t.queue(cfg)
		require.NoError(t, q.Declare(t.ctx))
		send := func(subject, value string, ttl time.Duration, priority int) {
			require.NoError(t, q.Send(t.ctx, &Message{Key: []byte(value[:1]), Subject: subject, Value: []byte(value), TTL: ttl, Priority: priority}))
		}
		send("mail", "retried", 5*time.Second, 0)
		t.receive(q, time.Second, func(context.Context, *Message) error { return RetryAfter(time.Hour, nil) })
		send("mail", "lasting", 0, 0)
		send("mail", "k1", 4*time.Second, 0)
		send("mail", "k2", 2*time.Second, 0)
		send("mail", "urgent", 3*time.Second, 1)
		send("sms", "for a later filter", 0, 0)
		t.restartBroker()
		t.pass(8 * time.Second)
		var dead []string
		for _, letter := range t.records("dead") {
			dead = append(dead, string(letter.Value))
			require.Equal(t, share.Expired.Message(), headerText(letter, share.LetterMessage))
		}
		require.ElementsMatch(t, strings.Fields("retried k1 k2 urgent"), dead)
		require.Equal(t, []string{"lasting/1", "for a later filter/1"}, t.receive(t.queue(QueueConfig{}), 2*time.Second, nil))
	})
}

func TestDuplicateWindowGoesByTheTimeOfSending(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		cfg := QueueConfig{DuplicateWindow: 2 * time.Second}
		q, worker := t.queue(cfg), t.start(cfg, nil)
		send := func(value string, delay time.Duration) {
			require.NoError(t, q.Send(t.ctx, &Message{ID: value[:1], Value: []byte(value), Delay: delay}))
		}
		send("a1", 0)
		send("a2", 40*time.Second)
		send("b1", 6*time.Second)
		t.pass(5 * time.Second)
		send("b2", time.Second)
		send("a3", 0)
		t.pass(15 * time.Second)
		worker.stop()
		require.ElementsMatch(t, strings.Fields("a1 b1 b2 a3"), worker.take())
		t.restartBroker()
		worker = t.start(cfg, nil)
		send("c1", 0)
		t.pass(35 * time.Second)
		worker.stop()
		require.Equal(t, []string{"c1"}, worker.take())
		states, err := t.c.ShareStates(t.ctx, q.cfg.Name)
		require.NoError(t, err)
		require.EqualValues(t, 6, states[TopicPartition{"orders", 0}].Recall, "the ids go when no delayed message can repeat them")
	})
}

func TestFixedDuplicateWindow(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		_, err := t.c.NewQueue(QueueConfig{Name: "n", Topic: "t", DuplicateWindowFixed: true})
		require.ErrorContains(t, err, "DuplicateWindowFixed needs")
		fixed := t.queue(QueueConfig{DuplicateWindow: 10 * time.Second, DuplicateWindowFixed: true})
		var got []string
		for i := range 12 { // each Receive rereads the ids, as a new leader does
			require.NoError(t, fixed.Send(t.ctx, &Message{ID: "a", Value: fmt.Append(nil, "a", i)}, &Message{ID: fmt.Sprint("b", min(i, 2)), Value: fmt.Append(nil, "b", i)}))
			got = append(got, t.receive(fixed, 3*time.Second, nil)...)
		}
		require.Equal(t, "a0/1 b0/1 b1/1 b2/1 a4/1 b6/1 a8/1 b10/1", strings.Join(got, " "))
		require.Len(t, t.receive(t.queue(QueueConfig{Name: "sliding", DuplicateWindow: 10 * time.Second}), time.Second, nil), 4)
	})
}

func (t *queueTest) logStart(topic string) int64 {
	starts, err := t.c.ListOffsets(t.ctx, topic, OffsetEarliest)
	require.NoError(t, err)
	return starts[0].Offset
}

func TestDeleteFinished(t *testing.T) {
	withLoggedQueues(t, 3, func(t *queueTest, log *lines) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Configs: map[string]string{share.KeyDeleteFinished: "true"}}))
		q, audit := t.queue(QueueConfig{DeleteFinished: true}), t.queue(QueueConfig{Name: "audit"})
		settled := func() int64 { t.pass(7 * time.Second); return t.logStart("orders") }
		require.NoError(t, q.Send(t.ctx, numbered(6)...))
		require.Zero(t, settled(), "no queue is declared")
		require.NoError(t, audit.Declare(t.ctx))
		require.Len(t, t.receive(q, time.Second, nil), 6)
		require.Zero(t, settled(), "one queue has not begun")

		commit := func(offset int64) {
			require.NoError(t, t.c.CommitOffsets(t.ctx, "billing", map[TopicPartition]CommittedOffset{{"orders", 0}: {Offset: offset}}))
		}
		commit(2)
		t.receive(audit, time.Second, func(_ context.Context, m *Message) error {
			return map[int64]error{4: RetryAfter(time.Hour, nil)}[m.Offset]
		})
		require.EqualValues(t, 2, settled(), "a consumer group's position")
		commit(6)
		require.EqualValues(t, 4, settled(), "a message that waits for a retry")
		require.NoError(t, t.c.DeleteGroups(t.ctx, "audit"))
		require.EqualValues(t, 6, settled())
		require.NotContains(t, strings.Join(log.take(), ""), "had not handled")
	})
}

func TestDeleteFinishedWaitsForIDsAndForConsumersWithoutACommit(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		q := t.queue(QueueConfig{DeleteFinished: true, DuplicateWindow: 10 * time.Second, Priorities: 2})
		require.NoError(t, q.Send(t.ctx, &Message{}, &Message{ID: "x", Priority: 1}))
		c, err := t.c.NewConsumer(ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
		require.NoError(t, err)
		for range c.Records(t.ctx) {
			require.Len(t, t.receive(q, 5*time.Second, nil), 2)
			require.Equal(t, []int64{0, 0}, []int64{t.logStart("orders"), t.logStart("orders.priority1")})
			break
		}
		require.NoError(t, c.Close())
		require.NoError(t, t.c.DeleteGroups(t.ctx, "billing"))
		t.pass(12 * time.Second)
		require.Equal(t, []int64{1, 1}, []int64{t.logStart("orders"), t.logStart("orders.priority1")})
	})
}

func TestRetentionOfUnhandledMessages(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, test *testing.T) {
		log := new(lines)
		cluster := startTestCluster(ctx, test, ClusterConfig{Brokers: 1, Servers: 1, Logger: log.logger(), Broker: Config{LogRetentionCheckInterval: time.Second, LogRetention: 5 * time.Second}})
		c, err := cluster.Connect(ctx)
		require.NoError(test, err)
		defer c.Close()
		t := &queueTest{test, ctx, cluster, c}
		lossy, kept := t.queue(QueueConfig{}), t.queue(QueueConfig{Name: "kept", Topic: "kept", DeleteFinished: true})
		require.NoError(t, lossy.Send(ctx, numbered(2)...))
		t.receive(lossy, time.Second, func(_ context.Context, m *Message) error {
			return map[int64]error{1: RetryAfter(time.Hour, nil)}[m.Offset]
		})
		require.NoError(t, kept.Declare(ctx))
		for _, q := range []*Queue{lossy, kept} {
			require.NoError(t, q.Send(ctx, numbered(3)...))
		}
		t.pass(10 * time.Second)
		require.Regexp(t, `ERROR.*had not handled.*queue=mail:eu topic=orders partition=0 messages=4`, strings.Join(log.take(), ""))
		t.restartBroker()
		require.Len(t, t.receive(kept, 3*time.Second, nil), 3)
		require.Zero(t, cluster.Broker(1).Stats().QueueMessagesLost, "a loss is counted once")

		require.NoError(t, lossy.Send(ctx, numbered(2)...))
		_, err = c.DeleteRecords(ctx, "orders", map[int32]int64{0: 6})
		require.NoError(t, err)
		require.Equal(t, []string{"1/1"}, t.receive(lossy, 500*time.Millisecond, nil))
		require.EqualValues(t, 1, cluster.Broker(1).Stats().QueueMessagesLost)
	})
}

var finishedJobs = flag.Int("queue.finished", 2000, "how many jobs of 2 KB TestFinishedJobsLeaveTheDisk handles")

func TestFinishedJobsLeaveTheDisk(t *testing.T) {
	dir := t.TempDir()
	used := func() (bytes int64) {
		_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error { // files come and go meanwhile
			if info, failed := infoOf(d, err); failed == nil && !d.IsDir() {
				bytes += info.Size()
			}
			return nil
		})
		return bytes
	}
	inBubble(t, 10*time.Minute, func(ctx context.Context, test *testing.T) {
		cluster := startTestCluster(ctx, test, ClusterConfig{Brokers: 3, Servers: 1, DataDir: dir})
		c, err := cluster.Connect(ctx)
		require.NoError(test, err)
		defer c.Close()
		t := &queueTest{test, ctx, cluster, c}
		q, jobs := t.queue(QueueConfig{DeleteFinished: true, InFlightMax: 1000}), numbered(*finishedJobs)
		require.NoError(t, q.Declare(ctx))
		for _, m := range jobs {
			m.Value = make([]byte, 2000)
		}
		before := used()
		require.NoError(t, q.Send(ctx, jobs...))
		sent := used()
		require.Len(t, t.receive(q, 5*time.Second, nil), len(jobs))
		t.pass(time.Minute)
		t.Logf("bytes on three brokers: %d empty, %d sent, %d a minute after the last job", before, sent, used())
		require.Less(t, used()-before, (sent-before)/3)
	})
}

func infoOf(d fs.DirEntry, err error) (fs.FileInfo, error) {
	if err != nil {
		return nil, err
	}
	return d.Info()
}
