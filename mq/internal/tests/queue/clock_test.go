//go:build integration

package queue_test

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

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// sendSkewed sends a compressed record from a clock that is off.
func sendSkewed(t *harness.QueueTest, skew time.Duration, value string, headers ...mq.Header) {
	p, err := t.Client.NewProducer(mq.ProducerConfig{Compression: mq.CompressionZstd})
	require.NoError(t, err)
	defer p.Close()
	require.NoError(t, p.SendSync(t.Ctx, &mq.Record{Topic: "orders", Key: make([]byte, 500), Value: []byte(value), Timestamp: time.Now().Add(skew), Headers: headers}))
}

func TestQueueGoesByTheBrokersClocks(t *testing.T) {
	harness.WithLoggedQueues(t, 3, func(t *harness.QueueTest, _ *harness.Lines) {
		q := t.Queue(mq.QueueConfig{DuplicateWindow: 10 * time.Second, DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.Ctx))
		began, id := time.Now(), mq.Header{Key: share.HeaderID, Value: []byte("x")}
		sendSkewed(t, -time.Minute, "behind", harness.NumberHeader(share.HeaderTTL, 30_000))
		sendSkewed(t, time.Minute, "ahead", harness.NumberHeader(share.HeaderTTL, 1000))
		sendSkewed(t, -time.Minute, "first", id)
		sendSkewed(t, time.Minute, "again", id)
		sendSkewed(t, -time.Minute, "plain")
		require.NoError(t, t.Cluster.Kill(t.Cluster.Leader("orders", 0)))
		t.Pass(3 * time.Second)
		require.Equal(t, strings.Fields("behind/1 first/1 plain/1"), t.Receive(q, 3*time.Second, nil))
		records := t.Records("orders")
		require.WithinDuration(t, began.Add(-time.Minute), records[0].Timestamp, time.Second, "consumers keep the sender's timestamp")
		require.Empty(t, records[4].Headers)

		t.Pass(time.Minute)
		sendSkewed(t, -time.Hour, "forwarded", records[0].Headers...)
		require.Equal(t, []string{"forwarded/1"}, t.Receive(q, time.Second, nil), "the time of another record's append means nothing")
	})
}

func TestFetchedMessageExpiresByTheBrokersClock(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{InFlightMax: 10})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("slow")}))
		sendSkewed(t, time.Hour, "ahead", harness.NumberHeader(share.HeaderTTL, 300))
		sendSkewed(t, -time.Hour, "behind", harness.NumberHeader(share.HeaderTTL, 30_000))
		got := t.Receive(q, 2*time.Second, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, 500*time.Millisecond) })
		require.Equal(t, strings.Fields("slow/1 behind/1"), got)
	})
}

func TestMessagesExpireWithoutAReceiver(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		cfg := harness.Only("mail")
		cfg.DeadLetters, cfg.OrderByKey, cfg.Priorities = "dead", true, 2
		q := t.Queue(cfg)
		require.NoError(t, q.Declare(t.Ctx))
		send := func(subject, value string, ttl time.Duration, priority int) {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte(value[:1]), Subject: subject, Value: []byte(value), TTL: ttl, Priority: priority}))
		}
		send("mail", "retried", 5*time.Second, 0)
		t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.RetryAfter(time.Hour, nil) })
		send("mail", "lasting", 0, 0)
		send("mail", "k1", 4*time.Second, 0)
		send("mail", "k2", 2*time.Second, 0)
		send("mail", "urgent", 3*time.Second, 1)
		send("sms", "for a later filter", 0, 0)
		t.RestartBroker()
		t.Pass(8 * time.Second)
		var dead []string
		for _, letter := range t.Records("dead") {
			dead = append(dead, string(letter.Value))
			require.Equal(t, share.Expired.Message(), harness.HeaderText(letter, share.LetterMessage))
		}
		require.ElementsMatch(t, strings.Fields("retried k1 k2 urgent"), dead)
		require.Equal(t, []string{"lasting/1", "for a later filter/1"}, t.Receive(t.Queue(mq.QueueConfig{}), 2*time.Second, nil))
	})
}

func TestDuplicateWindowGoesByTheTimeOfSending(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		cfg := mq.QueueConfig{DuplicateWindow: 2 * time.Second}
		q, worker := t.Queue(cfg), t.Start(cfg, nil)
		send := func(value string, delay time.Duration) {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: value[:1], Value: []byte(value), Delay: delay}))
		}
		send("a1", 0)
		send("a2", 40*time.Second)
		send("b1", 6*time.Second)
		t.Pass(5 * time.Second)
		send("b2", time.Second)
		send("a3", 0)
		t.Pass(15 * time.Second)
		worker.Stop()
		require.ElementsMatch(t, strings.Fields("a1 b1 b2 a3"), worker.Take())
		t.RestartBroker()
		worker = t.Start(cfg, nil)
		send("c1", 0)
		t.Pass(35 * time.Second)
		worker.Stop()
		require.Equal(t, []string{"c1"}, worker.Take())
		states, err := t.Client.ShareStates(t.Ctx, q.Config().Name)
		require.NoError(t, err)
		require.EqualValues(t, 6, states[mq.TopicPartition{Topic: "orders", Partition: 0}].Recall, "the ids go when no delayed message can repeat them")
	})
}

func TestSkippedCopiesDoNotExtendTheDuplicateWindow(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		fixed := t.Queue(mq.QueueConfig{DuplicateWindow: 10 * time.Second})
		var got []string
		for i := range 12 { // each Receive rereads the ids, as a new leader does
			require.NoError(t, fixed.Send(t.Ctx, &mq.Message{ID: "a", Value: fmt.Append(nil, "a", i)}, &mq.Message{ID: fmt.Sprint("b", min(i, 2)), Value: fmt.Append(nil, "b", i)}))
			got = append(got, t.Receive(fixed, 3*time.Second, nil)...)
		}
		require.Equal(t, "a0/1 b0/1 b1/1 b2/1 a4/1 b6/1 a8/1 b10/1", strings.Join(got, " "))
		require.Equal(t, "true", t.Setting(share.KeyFixedWindow), "for a leader of release 17")
		require.Len(t, t.Receive(t.Queue(mq.QueueConfig{Name: "late", DuplicateWindow: 10 * time.Second}), time.Second, nil), 8)
	})
}

func TestDeleteFinished(t *testing.T) {
	harness.WithLoggedQueues(t, 3, func(t *harness.QueueTest, log *harness.Lines) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Configs: map[string]string{share.KeyDeleteFinished: "true"}}))
		q, audit := t.Queue(mq.QueueConfig{DeleteFinished: true}), t.Queue(mq.QueueConfig{Name: "audit"})
		settled := func() int64 { t.Pass(7 * time.Second); return t.LogStart("orders") }
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(6)...))
		require.Zero(t, settled(), "no queue is declared")
		require.NoError(t, audit.Declare(t.Ctx))
		require.Len(t, t.Receive(q, time.Second, nil), 6)
		require.Zero(t, settled(), "one queue has not begun")

		commit := func(offset int64) {
			require.NoError(t, t.Client.CommitOffsets(t.Ctx, "billing", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "orders", Partition: 0}: {Offset: offset}}))
		}
		commit(2)
		t.Receive(audit, time.Second, func(_ context.Context, m *mq.Message) error {
			return map[int64]error{4: mq.RetryAfter(time.Hour, nil)}[m.Offset]
		})
		require.EqualValues(t, 2, settled(), "a consumer group's position")
		commit(6)
		require.EqualValues(t, 4, settled(), "a message that waits for a retry")
		require.NoError(t, t.Client.DeleteGroups(t.Ctx, "audit"))
		require.EqualValues(t, 6, settled())
		require.NotContains(t, strings.Join(log.Take(), ""), "had not handled")
	})
}

func TestDeleteFinishedWaitsForIDsAndForConsumersWithoutACommit(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		q := t.Queue(mq.QueueConfig{DeleteFinished: true, DuplicateWindow: 10 * time.Second, Priorities: 2})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}, &mq.Message{ID: "x", Priority: 1}))
		c, err := t.Client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
		require.NoError(t, err)
		for range c.Records(t.Ctx) {
			require.Len(t, t.Receive(q, 5*time.Second, nil), 2)
			require.Equal(t, []int64{0, 0}, []int64{t.LogStart("orders"), t.LogStart("orders.priority1")})
			break
		}
		require.NoError(t, c.Close())
		require.NoError(t, t.Client.DeleteGroups(t.Ctx, "billing"))
		t.Pass(12 * time.Second)
		require.Equal(t, []int64{1, 1}, []int64{t.LogStart("orders"), t.LogStart("orders.priority1")})
	})
}

func TestRetentionOfUnhandledMessages(t *testing.T) {
	harness.InBubble(t, 10*time.Minute, func(ctx context.Context, test *testing.T) {
		log := new(harness.Lines)
		cluster := harness.StartCluster(ctx, test, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: log.Logger(), Broker: mq.Config{LogRetentionCheckInterval: time.Second, LogRetention: 5 * time.Second}})
		c, err := cluster.Connect(ctx)
		require.NoError(test, err)
		defer c.Close()
		t := &harness.QueueTest{T: test, Ctx: ctx, Cluster: cluster, Client: c}
		lossy, kept := t.Queue(queueseam.Bare(mq.QueueConfig{})), t.Queue(queueseam.Bare(mq.QueueConfig{Name: "kept", Topic: "kept", DeleteFinished: true}))
		require.NoError(t, lossy.Send(ctx, harness.Numbered(2)...))
		t.Receive(lossy, time.Second, func(_ context.Context, m *mq.Message) error {
			return map[int64]error{1: mq.RetryAfter(time.Hour, nil)}[m.Offset]
		})
		require.NoError(t, kept.Declare(ctx))
		for _, q := range []*mq.Queue{lossy, kept} {
			require.NoError(t, q.Send(ctx, harness.Numbered(3)...))
		}
		t.Pass(10 * time.Second)
		require.Regexp(t, `ERROR.*had not handled.*queue=mail:eu topic=orders partition=0 messages=4`, strings.Join(log.Take(), ""))
		t.RestartBroker()
		require.Len(t, t.Receive(kept, 3*time.Second, nil), 3)
		require.Zero(t, cluster.Broker(1).Stats().QueueMessagesLost, "a loss is counted once")

		require.NoError(t, lossy.Send(ctx, harness.Numbered(2)...))
		_, err = c.DeleteRecords(ctx, "orders", map[int32]int64{0: 6})
		require.NoError(t, err)
		require.Equal(t, []string{"1/1"}, t.Receive(lossy, 500*time.Millisecond, nil))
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
	harness.InBubble(t, 10*time.Minute, func(ctx context.Context, test *testing.T) {
		cluster := harness.StartCluster(ctx, test, mq.ClusterConfig{Brokers: 3, Servers: 1, DataDir: dir})
		c, err := cluster.Connect(ctx)
		require.NoError(test, err)
		defer c.Close()
		t := &harness.QueueTest{T: test, Ctx: ctx, Cluster: cluster, Client: c}
		q, jobs := t.Queue(mq.QueueConfig{DeleteFinished: true, InFlightMax: 1000}), harness.Numbered(*finishedJobs)
		require.NoError(t, q.Declare(ctx))
		for _, m := range jobs {
			m.Value = make([]byte, 2000)
		}
		before := used()
		require.NoError(t, q.Send(ctx, jobs...))
		sent := used()
		require.Len(t, t.Receive(q, 5*time.Second, nil), len(jobs))
		t.Pass(time.Minute)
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
