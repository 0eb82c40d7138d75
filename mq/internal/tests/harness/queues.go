package harness

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// These helpers are for tests of job queues. A bubble is that of testing/synctest, in which time is virtual. A lock is
// a receiver's hold on a delivered message, after which the message is delivered again.

// QueueTest is a cluster in a bubble, whose locks last LockDuration.
type QueueTest struct {
	*testing.T
	Ctx     context.Context
	Cluster *mq.Cluster
	Client  *mq.Client
}

// LockDuration is how long locks last in the cluster of WithQueues.
const LockDuration = 3 * time.Second

// WithQueues runs fn in a bubble with a cluster and a client of it.
func WithQueues(t *testing.T, brokers int, fn func(t *QueueTest)) { WithQueuesOn(t, brokers, nil, fn) }

// WithQueuesOn is WithQueues on a given network.
func WithQueuesOn(t *testing.T, brokers int, network mq.Network, fn func(t *QueueTest)) {
	InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cluster := StartCluster(ctx, t, mq.ClusterConfig{Brokers: brokers, Servers: 1, Network: network, Broker: mq.Config{Properties: map[string]string{
			"group.share.record.lock.duration.ms": "3000", "group.share.min.record.lock.duration.ms": "3000",
		}}})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		fn(&QueueTest{t, ctx, cluster, c})
	})
}

// Queue returns a queue, by default "mail:eu" on the topic "orders".
func (t *QueueTest) Queue(cfg mq.QueueConfig) *mq.Queue {
	cfg.Name = cmp.Or(cfg.Name, "mail:eu") // a colon has silenced groups of Apache Kafka 4.2.0
	cfg.Topic = cmp.Or(cfg.Topic, "orders")
	q, err := t.Client.NewQueue(cfg)
	require.NoError(t, err)
	return q
}

// Numbered returns n messages whose values count from 0.
func Numbered(n int) (out []*mq.Message) {
	for i := range n {
		out = append(out, &mq.Message{Value: []byte(strconv.Itoa(i))})
	}
	return out
}

// Receive runs a handler, or accepts everything, for the given time, and returns the deliveries as "value/count".
func (t *QueueTest) Receive(q *mq.Queue, d time.Duration, handle func(context.Context, *mq.Message) error) (got []string) {
	ctx, cancel := context.WithTimeout(t.Ctx, d)
	defer cancel()
	var mu sync.Mutex
	require.NoError(t, q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
		mu.Lock()
		got = append(got, fmt.Sprintf("%s/%d", m.Value, m.Deliveries))
		mu.Unlock()
		if handle == nil {
			return nil
		}
		return handle(ctx, m)
	}))
	return got
}

// Records is what a topic holds, with the copies that were redriven.
func (t *QueueTest) Records(topic string) (out []*mq.Record) {
	client, err := mq.Connect(t.Ctx, t.Client.Config()) // the test's own client may remember the topic as missing
	require.NoError(t, err)
	defer client.Close()
	described, err := client.DescribeTopic(t.Ctx, topic)
	if errors.Is(err, mq.ErrUnknownTopicOrPartition) {
		return nil
	}
	require.NoError(t, err)
	starts := map[mq.TopicPartition]int64{}
	for partition := range described.Partitions {
		starts[mq.TopicPartition{Topic: topic, Partition: int32(partition)}] = mq.OffsetEarliest
	}
	c, err := client.NewConsumer(mq.ConsumerConfig{Partitions: starts})
	require.NoError(t, err)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Ctx, 300*time.Millisecond)
	defer cancel()
	for r, err := range c.Records(ctx) {
		require.NoError(t, err)
		out = append(out, r)
	}
	return out
}

// InfoOf returns a queue's Info.
func (t *QueueTest) InfoOf(q *mq.Queue) mq.QueueInfo {
	t.Helper()
	info, err := q.Info(t.Ctx)
	require.NoError(t, err)
	return info
}

// RequireFindAndCancelFail requires that Find, FindKey, Waiting, Cancel, CancelKey and CancelListed all fail with want.
func RequireFindAndCancelFail(t *QueueTest, q *mq.Queue, want error) {
	t.Helper()
	require.ErrorIs(t, LastErrorOf(q.Find(t.Ctx, "x")), want)
	require.ErrorIs(t, LastErrorOf(q.Waiting(t.Ctx)), want)
	_, err := q.Cancel(t.Ctx, "x")
	require.ErrorIs(t, err, want)
	require.ErrorIs(t, LastErrorOf(q.FindKey(t.Ctx, "x")), want)
	_, err = q.CancelKey(t.Ctx, "x")
	require.ErrorIs(t, err, want)
	_, err = q.CancelListed(t.Ctx, "orders:0-0")
	require.ErrorIs(t, err, want)
}

// LastErrorOf returns the error with which a list ends, or nil.
func LastErrorOf(list iter.Seq2[*mq.ListedMessage, error]) (last error) {
	for _, err := range list {
		last = err
	}
	return last
}

// LogStart returns the log start offset of a topic's first partition.
func (t *QueueTest) LogStart(topic string) int64 {
	starts, err := t.Client.ListOffsets(t.Ctx, topic, mq.OffsetEarliest)
	require.NoError(t, err)
	return starts[0].Offset
}

// WithLoggedQueues runs fn in a bubble with a cluster of default settings, and with its log.
func WithLoggedQueues(t *testing.T, brokers int, fn func(t *QueueTest, log *Lines)) {
	InBubble(t, 30*time.Minute, func(ctx context.Context, t *testing.T) {
		log := new(Lines)
		cluster := StartCluster(ctx, t, mq.ClusterConfig{Brokers: brokers, Servers: 1, Logger: log.Logger()})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		fn(&QueueTest{t, ctx, cluster, c}, log)
	})
}

// Only returns the configuration of a queue that takes only these subjects.
func Only(subjects ...string) mq.QueueConfig {
	return mq.QueueConfig{Filter: mq.Filter{Subjects: subjects}}
}

// SendKinds sends a message for each word, whose subject is the word without its digits.
func (t *QueueTest) SendKinds(words string) {
	q := t.Queue(mq.QueueConfig{})
	for word := range strings.FieldsSeq(words) {
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Subject: strings.TrimRight(word, "0123456789"), Value: []byte(word)}))
	}
	t.Pass(100 * time.Millisecond)
}

// Setting returns a setting of the default queue's group.
func (t *QueueTest) Setting(key string) string {
	entries, err := t.Client.DescribeGroupConfigs(t.Ctx, "mail:eu")
	require.NoError(t, err)
	return ByName(entries)[key].Value
}

// Set changes a setting of the default queue's group.
func (t *QueueTest) Set(key, value string) {
	require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "mail:eu", mq.ConfigChange{Name: key, Value: value}))
}

// RestartBroker kills broker 1 and starts it again.
func (t *QueueTest) RestartBroker() {
	require.NoError(t, t.Cluster.Kill(1))
	require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
}

// Counts returns the counts of a queue that are not 0.
func (t *QueueTest) Counts(q *mq.Queue) string {
	t.Helper()
	i, err := q.Info(t.Ctx)
	require.NoError(t, err)
	var out []string
	for n, count := range []int64{i.Ready, i.Locked, i.Retrying, i.Blocked, i.Delayed, i.Dying, i.Dead, int64(i.Receivers)} {
		if count != 0 {
			out = append(out, fmt.Sprint(strings.Fields("ready locked retrying blocked delayed dying dead receivers")[n], "=", count))
		}
	}
	return strings.Join(out, " ")
}

// Refs returns the Ref of each listed message by its value.
func (t *QueueTest) Refs(list iter.Seq2[*mq.ListedMessage, error]) map[string]string {
	t.Helper()
	refs := map[string]string{}
	for m, err := range list {
		require.NoError(t, err)
		refs[string(m.Value)] = m.Ref
	}
	return refs
}

// RestartAll kills and restarts one broker after the other, so that every partition changes its leader.
func (t *QueueTest) RestartAll() {
	for _, id := range t.Cluster.IDs() {
		require.NoError(t, t.Cluster.Kill(id))
		require.NoError(t, t.Cluster.Restart(t.Ctx, id))
		require.NoError(t, t.Cluster.Ready(t.Ctx))
	}
}

// Elapse lets the time of the test's bubble pass.
func (t *QueueTest) Elapse(d time.Duration) {
	synctest.Sleep(d)
}

// Changed returns a check that a call has succeeded, and has changed want messages.
func (t *QueueTest) Changed(want int) func(int, error) {
	return func(n int, err error) {
		t.Helper()
		require.NoError(t, err)
		require.Equal(t, want, n)
	}
}

// TopicID returns a topic's id.
func (t *QueueTest) TopicID(name string) [16]byte {
	info, err := t.Client.DescribeTopic(t.Ctx, name)
	require.NoError(t, err)
	return info.ID
}

// Spread creates the topic with a partition on each of three brokers, and returns a function that sends to one.
func (t *QueueTest) Spread() func(partition, n int) {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1}, {2}, {3}}}))
	p, err := t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	return func(partition, n int) {
		for range n {
			require.NoError(t, p.Send(t.Ctx, &mq.Record{Topic: "orders", Partition: int32(partition), Value: []byte(strconv.Itoa(partition))}, nil))
		}
		require.NoError(t, p.Flush(t.Ctx))
	}
}

// FullMarks returns marks of dead letters that leave no room for more. Below 1,000,000 they have only the offset 3.
func FullMarks() mq.CommittedOffset {
	const rangeBytes, spareBytes = 2, 300
	var marks share.Redriven
	marks.Add(3, 4)
	for i := range int64(base64.RawURLEncoding.DecodedLen(share.RedrivenBytesMax-spareBytes) / rangeBytes) {
		marks.Add(1_000_000+100*i, 1_000_001+100*i)
	}
	offset, metadata := marks.Encode()
	return mq.CommittedOffset{Offset: offset, Metadata: metadata}
}

// RejectAll is a handler that rejects every message.
func RejectAll(context.Context, *mq.Message) error { return mq.Reject(nil) }

// Redrive requires that the queue resends want dead letters.
func (t *QueueTest) Redrive(q *mq.Queue, want int) {
	t.Helper()
	n, err := q.Redrive(t.Ctx)
	require.NoError(t, err)
	require.Equal(t, want, n)
}

// Transactional returns a transactional producer that compresses, and keeps each record's Partition.
func (t *QueueTest) Transactional(id string) *mq.Producer {
	p, err := t.Client.NewProducer(mq.ProducerConfig{TransactionalID: id, Compression: mq.CompressionGzip, Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	return p
}

// JobsOfSize returns n messages that do not compress.
func JobsOfSize(n, size int) []*mq.Message {
	jobs := make([]*mq.Message, n)
	for i := range jobs {
		jobs[i] = &mq.Message{Value: make([]byte, size)}
		_, _ = rand.Read(jobs[i].Value)
	}
	return jobs
}

// Pass lets the bubble's time pass. Unlike Elapse, it may be called from several goroutines.
func (t *QueueTest) Pass(d time.Duration) { require.NoError(t, retry.Sleep(t.Ctx, d)) }
