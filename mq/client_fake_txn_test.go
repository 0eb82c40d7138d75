package mq

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// fakeTxns is the fake cluster's coordinator of one TransactionalID, by the rules of Kafka 2.8 or, with implicit, of
// Kafka 4.
type fakeTxns struct {
	implicit  bool // each transaction gets an epoch, and partitions join by being written to
	id        int64
	epoch     int16 // of the producer; -1: none yet
	last      int16 // the one before, if its producer is the same
	ongoing   bool
	committed bool // the outcome of the last transaction
	joined    map[TopicPartition]bool
	offsets   map[TopicPartition]int64 // pending until the transaction ends
	all       []fakeWritten
}

// fakeWritten is a transactional batch.
type fakeWritten struct {
	tp     TopicPartition
	values []string
	end    int8 // 0: none yet; 1: committed; 2: aborted
}

// transactions enables transactions in the fake cluster.
func (f *fakeCluster) transactions(implicit bool) {
	f.txns = &fakeTxns{implicit: implicit, epoch: -1, last: -1, joined: map[TopicPartition]bool{}, offsets: map[TopicPartition]int64{}}
	if implicit {
		f.versions = fakeVersions()
		f.versions[kmsg.Produce.Int16()] = transport.VersionRange{Min: 3, Max: produceVersionV2}
		f.versions[kmsg.TxnOffsetCommit.Int16()] = transport.VersionRange{Min: 0, Max: txnOffsetCommitVersionV2}
		f.versions[kmsg.EndTxn.Int16()] = transport.VersionRange{Min: 0, Max: endTxnVersionV2}
	}
}

// readCommitted returns the values of committed records, in the order in which they were written.
func (f *fakeCluster) readCommitted(topic string) (values []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range f.txns.all {
		if w.tp.Topic == topic && w.end == 1 {
			values = append(values, w.values...)
		}
	}
	return values
}

// admit says whether a batch may be appended.
func (x *fakeTxns) admit(t testing.TB, id string, tp TopicPartition, version int16, records []byte) Error {
	h, err := batch.Check(records)
	require.NoError(t, err)
	require.True(t, h.IsTransactional())
	require.Equal(t, "txn", id)
	require.Equal(t, x.implicit, version >= produceVersionV2)
	if code := x.check(h.ProducerID, h.ProducerEpoch); code != 0 {
		return code
	}
	if x.implicit {
		x.ongoing, x.joined[tp] = true, true
	}
	require.True(t, x.joined[tp], "%s has not joined", tp)
	return 0
}

func (x *fakeTxns) check(id int64, epoch int16) Error {
	switch {
	case id != x.id:
		return ErrInvalidProducerIDMapping
	case epoch != x.epoch:
		return ErrProducerFenced
	}
	return 0
}

// end is EndTxn.
func (x *fakeTxns) end(r *kmsg.EndTxnRequest, committed map[TopicPartition]int64) Error {
	again := x.implicit && !x.ongoing && r.ProducerEpoch == x.last // a retry after a lost response
	if code := x.check(r.ProducerID, r.ProducerEpoch); code != 0 && !again {
		return code
	}
	if !x.ongoing {
		if r.Commit != x.committed {
			return ErrInvalidTxnState
		}
		return 0
	}
	for i := range x.all {
		if x.all[i].end == 0 {
			x.all[i].end = 2
			if r.Commit {
				x.all[i].end = 1
			}
		}
	}
	if r.Commit {
		maps.Copy(committed, x.offsets)
	}
	clear(x.offsets)
	clear(x.joined)
	x.ongoing, x.committed = false, r.Commit
	if x.implicit {
		x.last = x.epoch
		x.epoch++
	}
	return 0
}

// txnAnswer executes a request to the transaction coordinator.
func (f *fakeCluster) txnAnswer(req kmsg.Request, resp kmsg.Response, code Error) {
	x := f.txns
	switch r := req.(type) {
	case *kmsg.InitProducerIDRequest:
		out := resp.(*kmsg.InitProducerIDResponse)
		switch {
		case code != 0:
		case r.ProducerID >= 0 && r.ProducerEpoch == x.last && r.ProducerEpoch != x.epoch:
		case r.ProducerID >= 0 && (r.ProducerID != x.id || r.ProducerEpoch != x.epoch):
			code = ErrProducerFenced
		case x.ongoing: // has to be ended first
			x.end(&kmsg.EndTxnRequest{ProducerID: x.id, ProducerEpoch: x.epoch}, nil)
			x.last = -1
			code = ErrConcurrentTransactions
		default:
			if x.id == 0 {
				f.pids++
				x.id = f.pids
			}
			x.last = -1
			if r.ProducerID >= 0 {
				x.last = x.epoch
			}
			x.epoch++
		}
		out.ErrorCode, out.ProducerID, out.ProducerEpoch = code.Code(), x.id, x.epoch
	case *kmsg.AddPartitionsToTxnRequest:
		require.False(f.t, x.implicit)
		if code == 0 {
			code = x.check(r.ProducerID, r.ProducerEpoch)
		}
		for _, t := range r.Topics {
			rt := kmsg.NewAddPartitionsToTxnResponseTopic()
			rt.Topic = t.Topic
			for _, p := range t.Partitions {
				rt.Partitions = append(rt.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: p, ErrorCode: code.Code()})
				if code == 0 {
					x.ongoing, x.joined[TopicPartition{t.Topic, p}] = true, true
				}
			}
			resp.(*kmsg.AddPartitionsToTxnResponse).Topics = append(resp.(*kmsg.AddPartitionsToTxnResponse).Topics, rt)
		}
	case *kmsg.AddOffsetsToTxnRequest:
		require.False(f.t, x.implicit)
		if code == 0 {
			code = x.check(r.ProducerID, r.ProducerEpoch)
		}
		x.ongoing = x.ongoing || code == 0
		resp.(*kmsg.AddOffsetsToTxnResponse).ErrorCode = code.Code()
	case *kmsg.TxnOffsetCommitRequest:
		f.txnOffsets(r, resp.(*kmsg.TxnOffsetCommitResponse), code)
	case *kmsg.EndTxnRequest:
		out := resp.(*kmsg.EndTxnResponse)
		if code == 0 {
			code = x.end(r, f.committed)
		}
		out.ErrorCode, out.ProducerID, out.ProducerEpoch = code.Code(), x.id, x.epoch
	}
}

func (f *fakeCluster) txnOffsets(r *kmsg.TxnOffsetCommitRequest, out *kmsg.TxnOffsetCommitResponse, code Error) {
	if code == 0 {
		code = f.txns.check(r.ProducerID, r.ProducerEpoch)
	}
	if code == 0 && (r.MemberID != f.member || r.Generation != f.gen) {
		code = ErrIllegalGeneration
	}
	f.txns.ongoing = f.txns.ongoing || code == 0
	for _, t := range r.Topics {
		rt := kmsg.NewTxnOffsetCommitResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			rt.Partitions = append(rt.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code.Code()})
			if code == 0 {
				f.txns.offsets[TopicPartition{t.Topic, p.Partition}] = p.Offset
			}
		}
		out.Topics = append(out.Topics, rt)
	}
}
