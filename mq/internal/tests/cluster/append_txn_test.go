//go:build integration

package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// fakeCoordinator confirms transactions as the test directs.
type fakeCoordinator struct {
	mu          sync.Mutex
	code        kerr.Code
	coordinator int32
	held        []func()
	hold        bool
	asked       []string
}

func (f *fakeCoordinator) confirm(txnID string, producer int64, epoch int16, topic string, partition int32, add bool, done func(kerr.Code, int32)) {
	f.mu.Lock()
	code, coordinator := f.code, f.coordinator
	f.asked = append(f.asked, fmt.Sprintf("%s %d/%d %s-%d %t", txnID, producer, epoch, topic, partition, add))
	if f.hold {
		f.held = append(f.held, func() { done(code, coordinator) })
		f.mu.Unlock()
		return
	}
	f.mu.Unlock()
	done(code, coordinator)
}

func (f *fakeCoordinator) answer(code kerr.Code) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.code = code
}

// txnRecords builds a transactional batch.
func txnRecords(p *producerState, values ...string) []byte {
	var b batch.Builder
	for _, v := range values {
		if err := b.Append(1_000_000, []byte("k"), []byte(v), nil); err != nil {
			panic(err)
		}
	}
	return b.Build(batch.Spec{LeaderEpoch: -1, ProducerID: p.id, ProducerEpoch: p.epoch, BaseSequence: p.seq, Attributes: batch.Transactional})
}

// withTransactions runs a test on a topic t of three replicas, with a coordinator that confirms everything.
func withTransactions(t *testing.T, fn func(ctx context.Context, t *testing.T, x *txnBench)) {
	withTopic(t, localcluster.Config{Brokers: 3, Servers: 1}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		x := &txnBench{t: t, ctx: ctx, c: c, r: r, coordinator: &fakeCoordinator{}}
		for _, id := range c.IDs() {
			c.Broker(id).ReplicaHost().ConfirmTxn = x.coordinator.confirm
		}
		r.mustProduce("t", 0, -1, records(nil, "plain"))
		fn(ctx, t, x)
	})
}

type txnBench struct {
	t           *testing.T
	ctx         context.Context
	c           *localcluster.Cluster
	r           *rawClient
	coordinator *fakeCoordinator
}

func (x *txnBench) produce(version int16, p *producerState, values ...string) kmsg.ProduceResponseTopicPartition {
	x.t.Helper()
	req := kmsg.NewPtrProduceRequest()
	req.SetVersion(version)
	req.Acks, req.TimeoutMillis, req.TransactionID = -1, 5000, new("txn")
	part := kmsg.NewProduceRequestTopicPartition()
	part.Records = txnRecords(p, values...)
	topic := kmsg.NewProduceRequestTopic()
	topic.Topic, topic.Partitions = "t", append(topic.Partitions, part)
	req.Topics = append(req.Topics, topic)
	out := x.r.do(x.c.Leader("t", 0), req).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	if out.ErrorCode == 0 {
		p.seq += int32(len(values))
	}
	return out
}

func (x *txnBench) mark(p *producerState, how batch.ControlType) kerr.Code {
	x.t.Helper()
	part, code := x.c.Broker(x.c.Leader("t", 0)).ReplicaHost().Find("t", 0)
	require.Equal(x.t, kerr.None, code)
	done := make(chan kerr.Code, 1)
	part.AppendMarker(p.id, p.epoch, batch.Marker{Type: how, Timestamp: 1}, false, func(code kerr.Code) { done <- code })
	return <-done
}

func (x *txnBench) fetch(version int16, offset int64, wait time.Duration, committed bool) kmsg.FetchResponseTopicPartition {
	x.t.Helper()
	req := kmsg.NewPtrFetchRequest()
	req.SetVersion(version)
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(wait.Milliseconds()), 1, 10<<20
	if committed {
		req.IsolationLevel = 1
	}
	part := kmsg.NewFetchRequestTopicPartition()
	part.FetchOffset, part.PartitionMaxBytes, part.CurrentLeaderEpoch = offset, 1<<20, -1
	topic := kmsg.NewFetchRequestTopic()
	topic.Topic, topic.Partitions = "t", append(topic.Partitions, part)
	req.Topics = append(req.Topics, topic)
	out := x.r.do(x.c.Leader("t", 0), req).(*kmsg.FetchResponse).Topics[0].Partitions[0]
	require.Zero(x.t, out.ErrorCode)
	return out
}

func (x *txnBench) end(committed bool) int64 {
	x.t.Helper()
	out, err := x.r.latest(x.c.Leader("t", 0), "t", 0, committed)
	require.NoError(x.t, err)
	require.Zero(x.t, out.ErrorCode)
	return out.Offset
}

// A read_committed consumer sees nothing at or above the first open transaction (K20), is woken when it ends, and gets
// the list of aborted transactions.
func TestReadingCommitted(t *testing.T) {
	withTransactions(t, func(ctx context.Context, t *testing.T, x *txnBench) {
		one, two := &producerState{id: 1}, &producerState{id: 2}
		require.EqualValues(t, 1, x.produce(9, one, "a", "b").BaseOffset)
		require.EqualValues(t, 3, x.produce(9, two, "c").BaseOffset)
		x.r.mustProduce("t", 0, -1, records(nil, "plain"))
		require.Equal(t, []string{"txn 1/0 t-0 false", "txn 2/0 t-0 false"}, x.coordinator.asked)
		for _, version := range []int16{4, 5, 7, 11, 12} {
			all := x.fetch(version, 0, 0, false)
			require.EqualValues(t, 5, batch.End(all.RecordBatches))
			require.EqualValues(t, 5, all.HighWatermark)
			require.EqualValues(t, 1, all.LastStableOffset)
			require.Nil(t, all.AbortedTransactions)
			stable := x.fetch(version, 0, 0, true)
			require.EqualValues(t, 1, batch.End(stable.RecordBatches))
			require.Equal(t, []kmsg.FetchResponseTopicPartitionAbortedTransaction{}, stable.AbortedTransactions)
			require.Empty(t, x.fetch(version, 1, 0, true).RecordBatches)
		}
		require.EqualValues(t, 5, x.end(false))
		require.EqualValues(t, 1, x.end(true))

		woken := make(chan kmsg.FetchResponseTopicPartition, 1)
		began := time.Now()
		other := newRawClient(ctx, t, x.c)
		defer other.close()
		waiting := *x
		waiting.r = other
		go func() { woken <- waiting.fetch(12, 1, 20*time.Second, true) }()
		pause(ctx, 100*time.Millisecond)
		require.Equal(t, kerr.None, x.mark(one, batch.Abort))
		got := <-woken
		require.Less(t, time.Since(began), 10*time.Second, "by the bubble's clock")
		require.EqualValues(t, 3, batch.End(got.RecordBatches))
		aborted := func(p kmsg.FetchResponseTopicPartition) (out [][2]int64) {
			for _, a := range p.AbortedTransactions {
				out = append(out, [2]int64{a.ProducerID, a.FirstOffset})
			}
			return out
		}
		require.Equal(t, [][2]int64{{1, 1}}, aborted(got))
		require.Equal(t, kerr.None, x.mark(two, batch.Abort))
		require.EqualValues(t, 7, x.end(true))
		for _, version := range []int16{4, 5, 7, 11, 12} {
			got := x.fetch(version, 0, 0, true)
			require.EqualValues(t, 7, batch.End(got.RecordBatches))
			require.Equal(t, [][2]int64{{1, 1}, {2, 3}}, aborted(got))
			require.Empty(t, aborted(x.fetch(version, 0, 0, false)))
		}
	})
}

// A transaction begins only with its coordinator's confirmation. The error code depends on the client's version.
func TestJoiningTransactions(t *testing.T) {
	withTransactions(t, func(_ context.Context, t *testing.T, x *txnBench) {
		p := &producerState{id: 1}
		for _, c := range []struct {
			version int16
			says    kerr.Code
			want    kerr.Code
		}{
			{3, kerr.InvalidTxnState, kerr.InvalidTxnState},
			{10, kerr.InvalidTxnState, kerr.InvalidTxnState},
			{11, kerr.InvalidTxnState, kerr.TransactionAbortable},
			{12, kerr.InvalidTxnState, kerr.TransactionAbortable},
			{12, kerr.ConcurrentTransactions, kerr.ConcurrentTransactions},
			{9, kerr.NotEnoughReplicas, kerr.NotEnoughReplicas},
			{9, kerr.InvalidProducerEpoch, kerr.InvalidProducerEpoch},
		} {
			x.coordinator.answer(c.says)
			require.EqualValues(t, c.want, x.produce(c.version, p, "v").ErrorCode, "%+v", c)
		}
		require.EqualValues(t, 1, x.end(false))
		x.coordinator.answer(kerr.None)
		x.coordinator.asked = nil
		require.Zero(t, x.produce(12, p, "v").ErrorCode)
		x.coordinator.answer(kerr.InvalidTxnState)
		require.Zero(t, x.produce(12, p, "v").ErrorCode, "it is under way")
		require.Equal(t, []string{"txn 1/0 t-0 true"}, x.coordinator.asked)

		describe := kmsg.NewPtrDescribeProducersRequest()
		describe.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: "t", Partitions: []int32{0}}, {Topic: "none", Partitions: []int32{0}}}
		resp := x.r.do(x.c.Leader("t", 0), describe).(*kmsg.DescribeProducersResponse)
		require.EqualValues(t, kerr.UnknownTopicOrPartition, resp.Topics[1].Partitions[0].ErrorCode)
		require.Equal(t, []kmsg.DescribeProducersResponseTopicPartitionActiveProducer{
			{ProducerID: 1, LastSequence: 1, LastTimestamp: 1_000_000, CoordinatorEpoch: -1, CurrentTxnStartOffset: 1},
		}, resp.Topics[0].Partitions[0].ActiveProducers)

		// K18: the confirmation was in flight when the marker came.
		require.Equal(t, kerr.None, x.mark(p, batch.Commit))
		x.coordinator.answer(kerr.None)
		x.coordinator.mu.Lock()
		x.coordinator.hold = true
		x.coordinator.mu.Unlock()
		late := make(chan int16, 1)
		go func() { late <- x.produce(12, p, "late").ErrorCode }()
		testwait.Until(t, "the coordinator is asked", func() bool {
			x.coordinator.mu.Lock()
			defer x.coordinator.mu.Unlock()
			return len(x.coordinator.held) > 0
		})
		require.Equal(t, kerr.None, x.mark(p, batch.Abort))
		x.coordinator.held[0]()
		require.EqualValues(t, kerr.InvalidTxnState, <-late)
		require.EqualValues(t, 5, x.end(true))

		// The coordinator that confirms has been replaced: the marker there is of the next one.
		x.coordinator.mu.Lock()
		x.coordinator.hold, x.coordinator.coordinator = false, -1
		x.coordinator.mu.Unlock()
		require.EqualValues(t, kerr.NotEnoughReplicas, x.produce(9, p, "late").ErrorCode)
	})
}
