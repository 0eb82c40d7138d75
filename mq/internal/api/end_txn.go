package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// endTxn responds to EndTxn when the outcome is decided. From version 5 on it returns a new producer epoch (KIP-890).
func (s *Server) endTxn(cl *call, req *kmsg.EndTxnRequest) {
	r := txn.End{ID: req.TransactionalID, Producer: req.ProducerID, Epoch: req.ProducerEpoch, Commit: req.Commit, Bumps: cl.version >= 5}
	reply := func(g txn.Granted) {
		resp := response[*kmsg.EndTxnResponse](cl)
		resp.ErrorCode = int16(fencedBefore(cl, 2, g.Code))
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
