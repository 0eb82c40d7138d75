package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// endTxn passes EndTxn to the transaction coordinator, and responds once that has decided to commit or abort.
//
// From version 5 on, each transaction ends with a bump of the producer's epoch, and the response has the id and epoch
// for the next transaction (KIP-890). Epochs have 16 bits, so after txn.LastEpoch the producer needs a new id. The
// coordinator cannot allocate one, so endTxn does that beforehand, and passes the id in Fresh.
func (s *Server) endTxn(cl *call, req *kmsg.EndTxnRequest) {
	r := txn.End{ID: req.TransactionalID, Producer: req.ProducerID, Epoch: req.ProducerEpoch, Commit: req.Commit, Bumps: cl.version >= 5}
	reply := func(g txn.Granted) {
		resp := response[*kmsg.EndTxnResponse](cl)
		const producerFencedVersion = 2 // older clients get INVALID_PRODUCER_EPOCH in place of PRODUCER_FENCED
		resp.ErrorCode = int16(fencedBefore(cl, producerFencedVersion, g.Code))
		resp.ProducerID = g.Producer
		resp.ProducerEpoch = g.Epoch
		cl.reply(resp)
	}
	if r.ID == "" {
		reply(txn.Granted{Code: kerr.InvalidRequest, Producer: txn.None, Epoch: txn.None})
		return
	}
	cl.background(func() {
		if r.Bumps && r.Epoch >= txn.LastEpoch { // the producer's epochs are used up, so it needs a new id
			id, err := s.backend.Admin.ProducerID(s.ctx)
			if err != nil {
				reply(txn.Granted{Code: kerr.CoordinatorNotAvailable, Producer: txn.None, Epoch: txn.None})
				return
			}
			r.Fresh = id
		}
		s.backend.Txns.EndTxn(r, reply)
	})
}
