package harness

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// Workload is a producer and a group that run while things happen to the cluster.
type Workload struct {
	T         *testing.T
	Topic     string
	Cl        *mq.Client
	Stop      context.CancelFunc
	Producers sync.WaitGroup
	Consumers sync.WaitGroup

	Mu      sync.Mutex
	Acked   map[string]mq.TopicPartition // by value
	Offsets map[string]int64
	Failed  []error
	Seen    map[string]int
	lastAck time.Time
}

// StartWorkload begins to write values in order to each partition, and to read them in a group of two.
func (tg *KafkaTarget) StartWorkload(t *testing.T, partitions int) *Workload {
	w := &Workload{T: t, Cl: tg.Connect(t), Acked: make(map[string]mq.TopicPartition), Offsets: make(map[string]int64), Seen: make(map[string]int)}
	w.Topic = tg.Topic(t, w.Cl, partitions, "min.insync.replicas", "2")
	ctx, cancel := context.WithCancel(context.Background())
	w.Stop = cancel
	p, err := w.Cl.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, BufferBytesMax: 64 << 10})
	require.NoError(t, err)
	w.Producers.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			r := &mq.Record{Topic: w.Topic, Partition: int32(i % partitions), Value: fmt.Appendf(nil, "%08d", i)}
			_ = p.Send(ctx, r, w.Done)
			if i%20 == 0 {
				select {
				case <-time.After(time.Millisecond):
				case <-ctx.Done():
				}
			}
		}
		w.finish(p)
	})
	for range 2 {
		c, err := w.Cl.NewConsumer(mq.ConsumerConfig{
			Group: "g-" + w.Topic, Topics: []string{w.Topic}, HeartbeatInterval: 200 * time.Millisecond, AutoCommitInterval: 100 * time.Millisecond,
		})
		require.NoError(t, err)
		w.Consumers.Go(func() {
			for r, err := range c.Records(context.Background()) {
				if err != nil {
					return // closed
				}
				w.Mu.Lock()
				w.Seen[string(r.Value)]++
				w.Mu.Unlock()
			}
		})
		t.Cleanup(func() { c.Close() })
	}
	return w
}

// Done records the result of producing a record.
func (w *Workload) Done(r *mq.Record, err error) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	if err != nil {
		w.Failed = append(w.Failed, err)
		return
	}
	w.Acked[string(r.Value)] = mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	w.Offsets[string(r.Value)] = r.Offset
	w.lastAck = time.Now()
}

func (w *Workload) finish(p *mq.Producer) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := p.Shutdown(ctx); err != nil {
		w.T.Error("flush:", err)
	}
}

// ackedNow returns how many records were acknowledged so far.
func (w *Workload) ackedNow() int {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	return len(w.Acked)
}

// AwaitAcks waits for n more acknowledgements and returns how long the first took.
func (w *Workload) AwaitAcks(n int) time.Duration {
	w.T.Helper()
	begin, had := time.Now(), w.ackedNow()
	first := time.Duration(0)
	Eventually(w.T, "records are acknowledged", func() bool {
		now := w.ackedNow()
		if first == 0 && now > had {
			first = time.Since(begin)
		}
		return now >= had+n
	})
	return first
}

// AwaitPartition waits until a record of the partition that was sent after the call is acknowledged.
func (w *Workload) AwaitPartition(partition int32) time.Duration {
	w.T.Helper()
	begin := time.Now()
	count := func() (n int) {
		w.Mu.Lock()
		defer w.Mu.Unlock()
		for _, tp := range w.Acked {
			if tp.Partition == partition {
				n++
			}
		}
		return n
	}
	had := count()
	Eventually(w.T, "a record of the partition is acknowledged", func() bool { return count() > had })
	return time.Since(begin)
}

// Check ends the workload and compares: every acknowledged record is in the log once, at its offset, in order, and was consumed.
func (w *Workload) Check() {
	t := w.T
	w.Stop()
	w.Producers.Wait()
	require.Empty(t, w.Failed)
	n := len(w.Acked)
	require.NotZero(t, n)
	Eventually(t, "the group has seen everything", func() bool {
		w.Mu.Lock()
		defer w.Mu.Unlock()
		return len(w.Seen) >= n
	})
	found := make(map[string]bool)
	last := make(map[int32]string)
	for _, r := range ConsumeN(t, w.Cl, n, FromTopic(w.Topic)) {
		v := string(r.Value)
		require.False(t, found[v], "record %s is in the log twice", v)
		found[v] = true
		require.Equal(t, w.Acked[v].Partition, r.Partition)
		require.Equal(t, w.Offsets[v], r.Offset, "record %s", v)
		require.Less(t, last[r.Partition], v, "order")
		last[r.Partition] = v
	}
	latest, err := w.Cl.ListOffsets(Context(t), w.Topic, mq.OffsetLatest)
	require.NoError(t, err)
	total := int64(0)
	for _, o := range latest {
		total += o.Offset
	}
	require.EqualValues(t, n, total, "there is nothing in the log but what was acknowledged")
	redelivered := 0
	for _, times := range w.Seen {
		redelivered += times - 1
	}
	t.Logf("%d records acknowledged, all in the log once and in order; %d delivered again to the group", n, redelivered)
}

// AwaitISR waits until all replicas are in sync.
func (w *Workload) AwaitISR(tg *KafkaTarget) {
	w.T.Helper()
	Eventually(w.T, "all replicas are in sync", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		info, err := w.Cl.DescribeTopic(ctx, w.Topic)
		if err != nil {
			return false
		}
		for _, p := range info.Partitions {
			if len(p.ISR) != tg.Replication {
				return false
			}
		}
		return true
	})
}

// Deliveries is how often the group was given each value.
func (w *Workload) Deliveries() map[string]int {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	return maps.Clone(w.Seen)
}
