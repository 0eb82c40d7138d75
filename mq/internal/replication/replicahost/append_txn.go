package replicahost

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A late batch must not open a transaction that its coordinator has already ended. Invariant: a transaction's first
// batch in a partition is appended only if the coordinator has confirmed it, and no marker has come since.
//
//  1. Join takes a guard from the log, a token that the producer's next marker invalidates. Then it asks the
//     coordinator.
//  2. AppendTxn passes the guard with the batch. The log refuses the batch if a marker has invalidated the guard.
//  3. AppendMarker ends the transaction.

// Join implements backend.Partition. It checks that the producer's open transaction includes this partition.
func (p *Replica) Join(t *backend.Txn, done func(backend.Joined)) {
	p.lockInRole() // locks p.mu once the log has begun the current leader epoch, which starts without guards
	closed := p.mu.closed
	role := p.mu.core.Role()
	p.mu.Unlock()
	if closed || role.Kind != replicastate.Leader {
		done(backend.Joined{Code: kerr.NotLeaderOrFollower})
		return
	}
	if p.log.Txns.Fenced(t.Producer, t.ProducerEpoch) {
		done(backend.Joined{Code: kerr.InvalidProducerEpoch})
		return
	}

	firstSequence := t.Sequence // the log refuses later sequences until it has the batch with this one
	// A producer whose batch adds the partition (KIP-890) begins each transaction with a new epoch, at sequence 0. This
	// batch may not be its first: earlier ones may have gone to the previous leader.
	if t.Add {
		firstSequence = min(firstSequence, 0) // 0, unless the batch has no sequence (-1)
	}
	joined := backend.Joined{LeaderEpoch: role.Epoch, Guard: p.log.Txns.GuardSequence(t.Producer, t.ProducerEpoch, firstSequence)}
	if joined.Guard == 0 { // the transaction is already open in this partition
		done(joined)
		return
	}
	if t.ID == "" { // without a transactional id there is no coordinator to ask
		done(backend.Joined{Code: kerr.InvalidRequest})
		return
	}

	p.shared.hooks.ConfirmTxn(t.ID, t.Producer, t.ProducerEpoch, p.topic, p.key.Index, t.Add, func(code kerr.Code, coordinatorEpoch int32) {
		switch {
		case code == kerr.InvalidProducerEpoch:
			p.log.Txns.DropGuard(t.Producer, joined.Guard) // a guard with a false epoch would block the producer's real one
		case code == kerr.InvalidTxnState && t.Abortable: // the client knows the newer code
			code = kerr.TransactionAbortable
		case code == kerr.None && p.log.Txns.CoordinatorEpoch(t.Producer) > coordinatorEpoch: // a newer coordinator may have aborted the transaction
			code = kerr.NotEnoughReplicas // a code on which producers retry
		}
		joined.Code = code
		done(joined)
	})
}

// AppendTxn implements backend.Partition.
func (p *Replica) AppendTxn(j backend.Joined, records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	in, err := p.log.Inspect(records, p.shared.cfg.Clock.Now(), budget)
	if err != nil {
		done(p.failureResult(err))
		return
	}
	p.appendInspected(j.LeaderEpoch, in.Guarded(j.Guard), acks, func(r backend.AppendResult) {
		if r.Code == kerr.FencedLeaderEpoch || r.Code == kerr.UnknownLeaderEpoch { // producers do not know leader epochs
			r.Code = kerr.NotLeaderOrFollower
		}
		done(r)
	})
}

// AppendMarker implements backend.Partition.
func (p *Replica) AppendMarker(producer int64, producerEpoch int16, m batch.Marker, strict bool, done func(kerr.Code)) {
	p.appendWith(anyEpoch, acksOwn, func(epoch int32) (partition.Appended, error) {
		return p.log.AppendMarker(epoch, producer, producerEpoch, m, strict)
	}, func(r backend.AppendResult) {
		if r.Code == kerr.None && p.topic == topicname.Offsets { // the marker decides the offsets that the transaction has committed
			p.shared.hooks.TxnEnded(p.key.Index, producer, r.BaseOffset, m.Type == batch.Commit)
		}
		done(r.Code)
	})
}

// txnCode maps the rejection of a transactional batch or a marker to its error code, and any other error to None.
func txnCode(err error) kerr.Code {
	switch {
	case errors.Is(err, partition.ErrTxnState):
		return kerr.InvalidTxnState
	case errors.Is(err, partition.ErrCoordinatorFenced):
		return kerr.TransactionCoordinatorFenced
	}
	return kerr.None
}

// Producers implements backend.Leader. As in Kafka, a follower responds too, so that a client can compare replicas.
func (p *Replica) Producers() ([]kmsg.DescribeProducersResponseTopicPartitionActiveProducer, kerr.Code) {
	p.mu.Lock()
	closed := p.mu.closed
	p.mu.Unlock()
	if closed {
		return nil, kerr.NotLeaderOrFollower
	}

	all := p.log.Txns.Producers()
	out := make([]kmsg.DescribeProducersResponseTopicPartitionActiveProducer, 0, len(all))
	for _, q := range all {
		a := kmsg.NewDescribeProducersResponseTopicPartitionActiveProducer()
		a.ProducerID = q.ID
		a.ProducerEpoch = int32(q.Epoch)
		a.LastSequence = q.LastSequence
		a.LastTimestamp = q.LastTimestamp
		a.CoordinatorEpoch = q.CoordinatorEpoch
		a.CurrentTxnStartOffset = q.TxnStart
		out = append(out, a)
	}
	return out, kerr.None
}
