//go:build integration

package cluster

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// txnProducer is a transactional producer that knows nothing but the protocol: of Kafka 4 if it bumps, else of those
// before.
type txnProducer struct {
	*rawClient
	id    string
	p     producerState
	bumps bool
	seqs  map[int32]int32 // by partition
}

// txnCoordinator finds the coordinator of a transactional id.
func (r *rawClient) txnCoordinator(id string) int32 {
	r.t.Helper()
	for r.ctx.Err() == nil {
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.SetVersion(3)
		req.CoordinatorKey, req.CoordinatorType = id, 1
		resp, err := r.try(r.any(), req)
		if err == nil && resp.(*kmsg.FindCoordinatorResponse).ErrorCode == 0 {
			return resp.(*kmsg.FindCoordinatorResponse).NodeID
		}
		pause(r.ctx, 10*time.Millisecond)
	}
	require.Fail(r.t, "no coordinator")
	return -1
}

// askTxn repeats a request to the coordinator of a transactional id while it may pass.
func askTxn[R kmsg.Response](r *rawClient, id string, req kmsg.Request, code func(R) int16) R {
	r.t.Helper()
	var last any
	for r.ctx.Err() == nil {
		resp, err := r.try(r.txnCoordinator(id), req)
		last = err
		if err == nil {
			switch c := kerr.Code(code(resp.(R))); c {
			case kerr.NotCoordinator, kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.ConcurrentTransactions:
				last = c
			default:
				return resp.(R)
			}
		}
		pause(r.ctx, 10*time.Millisecond)
	}
	require.Fail(r.t, "no answer from the coordinator", "%v", last)
	panic("unreachable")
}

// newTxnProducer takes over a transactional id.
func (r *rawClient) newTxnProducer(id string, bumps bool, timeout time.Duration) *txnProducer {
	r.t.Helper()
	req := kmsg.NewPtrInitProducerIDRequest()
	req.SetVersion(4)
	req.TransactionalID, req.TransactionTimeoutMillis = &id, int32(timeout.Milliseconds())
	resp := askTxn(r, id, req, func(resp *kmsg.InitProducerIDResponse) int16 { return resp.ErrorCode })
	require.Zero(r.t, resp.ErrorCode)
	return &txnProducer{rawClient: r, id: id, p: producerState{id: resp.ProducerID, epoch: resp.ProducerEpoch}, bumps: bumps, seqs: map[int32]int32{}}
}

// send produces one record within the transaction, and returns what the brokers say in the end.
func (x *txnProducer) send(topic string, partition int32, value string) kerr.Code {
	x.t.Helper()
	if !x.bumps {
		req := kmsg.NewPtrAddPartitionsToTxnRequest()
		req.SetVersion(3)
		req.TransactionalID, req.ProducerID, req.ProducerEpoch = x.id, x.p.id, x.p.epoch
		req.Topics = append(req.Topics, kmsg.AddPartitionsToTxnRequestTopic{Topic: topic, Partitions: []int32{partition}})
		code := func(resp *kmsg.AddPartitionsToTxnResponse) int16 { return resp.Topics[0].Partitions[0].ErrorCode }
		if c := code(askTxn(x.rawClient, x.id, req, code)); c != 0 {
			return kerr.Code(c)
		}
	}
	var b batch.Builder
	require.NoError(x.t, b.Append(time.Now().UnixMilli(), []byte(value), []byte(value), nil))
	spec := batch.NewSpec()
	spec.Attributes, spec.ProducerID, spec.ProducerEpoch, spec.BaseSequence = batch.Transactional, x.p.id, x.p.epoch, x.seqs[partition]
	records := b.Build(spec)
	for x.ctx.Err() == nil {
		req := kmsg.NewPtrProduceRequest()
		req.SetVersion(9)
		if x.bumps {
			req.SetVersion(12)
		}
		req.Acks, req.TimeoutMillis, req.TransactionID = -1, 5000, &x.id
		t := kmsg.NewProduceRequestTopic()
		t.Topic = topic
		p := kmsg.NewProduceRequestTopicPartition()
		p.Partition, p.Records = partition, slices.Clone(records)
		t.Partitions = append(t.Partitions, p)
		req.Topics = append(req.Topics, t)
		resp, err := x.try(x.c.Leader(topic, partition), req)
		if err == nil {
			switch c := kerr.Code(resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode); c {
			case kerr.None:
				x.seqs[partition]++
				return c
			case kerr.NotLeaderOrFollower, kerr.NotEnoughReplicas, kerr.NotEnoughReplicasAfterAppend, kerr.ConcurrentTransactions,
				kerr.UnknownTopicOrPartition, kerr.RequestTimedOut:
			default:
				return c
			}
		}
		pause(x.ctx, 10*time.Millisecond)
	}
	return kerr.RequestTimedOut
}

// end commits or aborts.
func (x *txnProducer) end(commit bool) kerr.Code {
	x.t.Helper()
	req := kmsg.NewPtrEndTxnRequest()
	req.SetVersion(3)
	if x.bumps {
		req.SetVersion(5)
	}
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Commit = x.id, x.p.id, x.p.epoch, commit
	resp := askTxn(x.rawClient, x.id, req, func(resp *kmsg.EndTxnResponse) int16 { return resp.ErrorCode })
	if x.bumps && resp.ErrorCode == 0 {
		require.Equal(x.t, x.p.epoch+1, resp.ProducerEpoch)
		x.p.epoch = resp.ProducerEpoch
		clear(x.seqs)
	}
	return kerr.Code(resp.ErrorCode)
}

// readCommitted reads a partition as a reader of committed records does, up to a last stable offset that its leader
// has confirmed.
func (r *rawClient) readCommitted(topic string, partition int32) (out []string) {
	r.t.Helper()
	testwait.Until(r.t, "the partition is read up to its last stable offset", func() bool {
		end, err := r.latest(r.c.Leader(topic, partition), topic, partition, true)
		if err != nil || end.ErrorCode != 0 {
			return false
		}
		var next int64
		out, next = r.readCommittedFrom(topic, partition, 0)
		return next >= end.Offset
	})
	return out
}

// readCommittedFrom reads the committed records that the leader serves now, from an offset on. It returns where to go
// on.
func (r *rawClient) readCommittedFrom(topic string, partition int32, next int64) ([]string, int64) {
	r.t.Helper()
	out := []string{}
	for r.ctx.Err() == nil {
		req := kmsg.NewPtrFetchRequest()
		req.SetVersion(12)
		req.MaxBytes, req.IsolationLevel = 10<<20, 1
		t := kmsg.NewFetchRequestTopic()
		t.Topic = topic
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes, p.CurrentLeaderEpoch = partition, next, 1<<20, -1
		t.Partitions = append(t.Partitions, p)
		req.Topics = append(req.Topics, t)
		resp, err := r.try(r.c.Leader(topic, partition), req)
		if err != nil {
			pause(r.ctx, 10*time.Millisecond)
			continue
		}
		got := resp.(*kmsg.FetchResponse).Topics[0].Partitions[0]
		if got.ErrorCode != 0 || got.HighWatermark < 0 {
			pause(r.ctx, 10*time.Millisecond)
			continue
		}
		ahead, aborted := slices.Clone(got.AbortedTransactions), map[int64]bool{}
		if len(got.RecordBatches) == 0 {
			return out, next
		}
		for rest := got.RecordBatches; len(rest) > 0; {
			h, b, after, err := batch.Cut(rest)
			require.NoError(r.t, err)
			rest, next = after, h.NextOffset()
			require.LessOrEqual(r.t, next, got.LastStableOffset)
			ahead = slices.DeleteFunc(ahead, func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
				begun := a.FirstOffset < next
				aborted[a.ProducerID] = aborted[a.ProducerID] || begun
				return begun
			})
			if h.IsControl() {
				aborted[h.ProducerID] = false
				continue
			}
			if h.IsTransactional() && aborted[h.ProducerID] {
				continue
			}
			_, err = codec.EachRecord(b, 0, func(_ int64, _, value []byte) { out = append(out, string(value)) })
			require.NoError(r.t, err)
		}
	}
	return out, next
}

// Transactions over several partitions are read whole or not at all, whoever is killed in between.
func TestTransactions(t *testing.T) {
	for _, bumps := range []bool{false, true} {
		t.Run(fmt.Sprintf("an epoch for each: %v", bumps), func(t *testing.T) {
			inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
				c := startTestCluster(ctx, t, localcluster.Config{})
				r := newRawClient(ctx, t, c)
				defer r.close()
				const partitions = 3
				r.create("t", partitions, 3, nil)
				r.awaitTopic("t")
				x := r.newTxnProducer("x", bumps, time.Minute)
				want, victim := []string{}, int32(-1)
				for i := range 6 {
					for p := range int32(partitions) {
						require.Equal(t, kerr.None, x.send("t", p, fmt.Sprint("v", i)))
						require.Equal(t, want, r.readCommitted("t", p), "it is open")
					}
					switch i {
					case 2:
						victim = r.txnCoordinator("x")
						require.NoError(t, c.Kill(victim))
					case 4:
						require.NoError(t, c.Restart(ctx, victim))
					}
					commit := i%3 != 1
					require.Equal(t, kerr.None, x.end(commit))
					if commit {
						want = append(want, fmt.Sprint("v", i))
					}
					for p := range int32(partitions) {
						testwait.Until(t, "the outcome is known in every partition", func() bool { return slices.Equal(want, r.readCommitted("t", p)) })
					}
				}
				require.Equal(t, kerr.None, x.send("t", 0, "left open"))
				successor := r.newTxnProducer("x", bumps, time.Minute)
				require.Contains(t, []kerr.Code{kerr.ProducerFenced, kerr.InvalidProducerEpoch}, x.send("t", 1, "zombie"))
				require.Equal(t, kerr.ProducerFenced, x.end(true))
				require.Equal(t, kerr.None, successor.send("t", 0, "successor"))
				require.Equal(t, kerr.None, successor.end(true))
				testwait.Until(t, "the successor's record is there", func() bool { return slices.Equal(append(want, "successor"), r.readCommitted("t", 0)) })
				require.Equal(t, want, r.readCommitted("t", 1))
			})
		})
	}
}

// A producer that gives up waiting for InitProducerID sends another. An earlier request must not fence a later one.
func TestInitProducerIDsTakeEffectInOrder(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		r := newRawClient(ctx, t, startTestCluster(ctx, t, localcluster.Config{}))
		defer r.close()
		x := r.newTxnProducer("x", false, time.Minute)
		conn := r.conns[r.txnCoordinator(x.id)]

		req := kmsg.NewPtrInitProducerIDRequest()
		req.SetVersion(4)
		req.TransactionalID = &x.id
		req.TransactionTimeoutMillis = 60_000
		var sent []int32
		for range 20 {
			require.NoError(t, conn.Send(req))
			sent = append(sent, conn.LastSent())
		}
		for i, correlationID := range sent {
			resp, err := conn.Receive(req, correlationID)
			require.NoError(t, err)
			require.EqualValues(t, int(x.p.epoch)+i+1, resp.(*kmsg.InitProducerIDResponse).ProducerEpoch)
		}
	})
}
