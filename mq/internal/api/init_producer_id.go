package api

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// initProducerID handles InitProducerID. As in Kafka, a producer without a transactional id always gets a new id.
func (s *Server) initProducerID(cl *call, req *kmsg.InitProducerIDRequest) {
	r := txn.Init{ID: apimsg.Text(req.TransactionalID), Timeout: int64(req.TransactionTimeoutMillis), Producer: txn.None, Epoch: txn.None}
	r.InProcess = cl.conn.inProcess()
	// From version 3 on, a producer that resumes after an error sends its current id and epoch (KIP-360).
	if cl.version >= 3 {
		r.Producer = req.ProducerID
		r.Epoch = req.ProducerEpoch
	}
	// With this tagged field, our own client asks how long the broker keeps an idle transactional id.
	asksExpiration := wire.Tagged(&req.UnknownTags, wire.TxnIDExpirationTag) != nil
	reply := func(g txn.Granted) {
		resp := response[*kmsg.InitProducerIDResponse](cl)
		resp.ErrorCode = int16(fencedBefore(cl, 4, g.Code))
		resp.ProducerID = g.Producer
		resp.ProducerEpoch = g.Epoch
		if asksExpiration {
			resp.UnknownTags.Set(wire.TxnIDExpirationTag, binary.BigEndian.AppendUint64(nil, uint64(s.cfg.TxnIDExpiration.Milliseconds())))
		}
		cl.reply(resp)
	}
	emptyID := req.TransactionalID != nil && r.ID == ""
	onlyProducerOrEpoch := (r.Producer == txn.None) != (r.Epoch == txn.None)
	if emptyID || onlyProducerOrEpoch {
		reply(txn.Granted{Code: kerr.InvalidRequest, Producer: txn.None, Epoch: txn.None})
		return
	}

	cl.background(func() {
		id, err := s.backend.Admin.ProducerID(s.ctx)
		switch {
		case err != nil:
			reply(txn.Granted{Code: kerr.CoordinatorNotAvailable, Producer: txn.None, Epoch: txn.None})
		case r.ID == "":
			reply(txn.Granted{Producer: id})
		default:
			// Only the coordinator knows whether the transactional id needs a new producer id, so it is always offered
			// one.
			r.Fresh = id
			s.backend.Txns.InitTxns(r, reply)
		}
	})
}

// fencedBefore returns the error code to send for a request. version is the API version that introduced
// PRODUCER_FENCED. Older requests get INVALID_PRODUCER_EPOCH in its place, and all other codes stay as they are.
func fencedBefore(cl *call, version int16, code kerr.Code) kerr.Code {
	if code == kerr.ProducerFenced && cl.version < version {
		return kerr.InvalidProducerEpoch
	}
	return code
}
