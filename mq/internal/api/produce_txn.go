package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A transactional batch may be appended only if the transaction coordinator knows of its partition, or else no marker
// would ever end the transaction there (KIP-890). So Produce first joins each partition: it adds the partition to the
// transaction or, for older clients, verifies that the client has added it.

const (
	// produceAbortableVersion is the first version whose clients know TRANSACTION_ABORTABLE.
	produceAbortableVersion = 11
	// produceJoinsVersion is the first version in which a partition's first batch adds it to the transaction.
	produceJoinsVersion = 12
)

// txnOf returns the header of a partition's batch, if that belongs to a transaction.
func txnOf(records []byte) (batch.Header, bool) {
	h, err := batch.ParseHeader(records)
	return h, err == nil && h.IsTransactional() && h.IsIdempotent()
}

// severalProducers reports whether a request has transactional batches of more than one producer.
func severalProducers(req *kmsg.ProduceRequest) bool {
	var previous *batch.Header
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			h, ok := txnOf(req.Topics[i].Partitions[j].Records)
			if !ok {
				continue
			}
			if previous != nil && (previous.ProducerID != h.ProducerID || previous.ProducerEpoch != h.ProducerEpoch) {
				return true
			}
			previous = &h
		}
	}
	return false
}

// join adds the request's partitions to the producer's transaction, concurrently. It waits for the results, because
// batches must be appended in request order. The results are indexed by the partition's position in the whole request,
// and are nil for batches that are not transactional.
func (op *produceOp) join(s *Server, req *kmsg.ProduceRequest, partitions int) []*backend.Joined {
	type result struct {
		position int
		joined   backend.Joined
	}
	joined := make([]*backend.Joined, partitions)
	responses := make(chan result, partitions)
	txn := backend.Txn{
		ID: strings.Clone(*req.TransactionID), Add: op.cl.version >= produceJoinsVersion, Abortable: op.cl.version >= produceAbortableVersion,
	}

	nextPosition, awaited := 0, 0
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			rp := &req.Topics[i].Partitions[j]
			position := nextPosition
			nextPosition++
			h, ok := txnOf(rp.Records)
			if !ok {
				continue
			}
			p, code := op.target(s, &op.resp.Topics[i], rp, req.Acks)
			if p == nil {
				joined[position] = &backend.Joined{Code: code}
				continue
			}
			partitionTxn := txn
			partitionTxn.Producer = h.ProducerID
			partitionTxn.ProducerEpoch = h.ProducerEpoch
			partitionTxn.Sequence = h.BaseSequence
			awaited++
			p.Join(&partitionTxn, func(j backend.Joined) { responses <- result{position, j} })
		}
	}

	for range awaited {
		select {
		case r := <-responses:
			joined[r.position] = &r.joined
		case <-s.ctx.Done():
			for i := range joined {
				joined[i] = &backend.Joined{Code: kerr.NotLeaderOrFollower}
			}
			return joined
		}
	}
	return joined
}

// transactional reports whether a batch of the request has the transactional flag. Unlike txnOf it parses no header.
func transactional(req *kmsg.ProduceRequest) bool {
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			b := req.Topics[i].Partitions[j].Records
			complete := len(b) > batchFlagsAt && declaredBatchBytes(b) <= int64(len(b))
			if complete && b[batchFlagsAt]&transactionalFlag != 0 {
				return true
			}
		}
	}
	return false
}
