package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

const (
	// produceAbortableVersion is the first version whose clients know TRANSACTION_ABORTABLE.
	produceAbortableVersion = 11
	// produceJoinsVersion is the first version in which partitions join a transaction by their first batch.
	produceJoinsVersion = 12
)

// txnOf returns the header of a partition's batch, if that belongs to a transaction.
func txnOf(records []byte) (batch.Header, bool) {
	h, err := batch.ParseHeader(records)
	return h, err == nil && h.IsTransactional() && h.IsIdempotent()
}

// severalProducers says whether a request has transactional batches of more than one producer.
func severalProducers(req *kmsg.ProduceRequest) bool {
	var one *batch.Header
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			h, ok := txnOf(req.Topics[i].Partitions[j].Records)
			if ok && one != nil && (one.ProducerID != h.ProducerID || one.ProducerEpoch != h.ProducerEpoch) {
				return true
			}
			if ok {
				one = &h
			}
		}
	}
	return false
}

// join has the partitions of a request join the producer's transaction, all at once, and waits for the answers: batches are to be appended
// in the order of the requests. It returns an answer for each partition of the request, nil where the batch is of no transaction.
func (op *produceOp) join(s *Server, req *kmsg.ProduceRequest) []*backend.Joined {
	type answer struct {
		at     int
		joined backend.Joined
	}
	joined := make([]*backend.Joined, op.left)
	answers := make(chan answer, op.left)
	txn := backend.Txn{
		ID: strings.Clone(*req.TransactionID), Add: op.cl.version >= produceJoinsVersion, Abortable: op.cl.version >= produceAbortableVersion,
	}
	at, asked := 0, 0
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			rp, here := &req.Topics[i].Partitions[j], at
			at++
			h, ok := txnOf(rp.Records)
			if !ok {
				continue
			}
			p, code := op.target(s, &op.resp.Topics[i], rp, req.Acks)
			if p == nil {
				joined[here] = &backend.Joined{Code: code}
				continue
			}
			one := txn
			one.Producer, one.ProducerEpoch, one.Sequence = h.ProducerID, h.ProducerEpoch, h.BaseSequence
			asked++
			p.Join(&one, func(j backend.Joined) { answers <- answer{here, j} })
		}
	}
	for range asked {
		select {
		case a := <-answers:
			joined[a.at] = &a.joined
		case <-s.ctx.Done():
			for i := range joined {
				joined[i] = &backend.Joined{Code: kerr.NotLeaderOrFollower}
			}
			return joined
		}
	}
	return joined
}
