package api

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/txn"
)

// initProducerID handles InitProducerID. As in Kafka, a producer without a transactional id always gets a new id.
func (s *Server) initProducerID(cl *call, req *kmsg.InitProducerIDRequest) {
	r := txn.Init{ID: text(req.TransactionalID), Timeout: int64(req.TransactionTimeoutMillis), Producer: txn.None, Epoch: txn.None}
	if cl.version >= 3 {
		r.Producer, r.Epoch = req.ProducerID, req.ProducerEpoch
	}
	reply := func(g txn.Granted) {
		resp := response[*kmsg.InitProducerIDResponse](cl)
		resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = int16(fencedBefore(cl, 4, g.Code)), g.Producer, g.Epoch
		cl.reply(resp)
	}
	if req.TransactionalID != nil && r.ID == "" || (r.Producer == txn.None) != (r.Epoch == txn.None) {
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
			r.Fresh = id
			s.backend.Txns.InitTxns(r, reply)
		}
	})
}

// fencedBefore replaces PRODUCER_FENCED for requests below version, whose clients do not know that code.
func fencedBefore(cl *call, version int16, code kerr.Code) kerr.Code {
	if code == kerr.ProducerFenced && cl.version < version {
		return kerr.InvalidProducerEpoch
	}
	return code
}

// endTxn responds to EndTxn when the outcome is decided. From version 5 on it returns a new producer epoch (KIP-890).
func (s *Server) endTxn(cl *call, req *kmsg.EndTxnRequest) {
	r := txn.End{ID: req.TransactionalID, Producer: req.ProducerID, Epoch: req.ProducerEpoch, Commit: req.Commit, Bumps: cl.version >= 5}
	reply := func(g txn.Granted) {
		resp := response[*kmsg.EndTxnResponse](cl)
		resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = int16(fencedBefore(cl, 2, g.Code)), g.Producer, g.Epoch
		cl.reply(resp)
	}
	if r.ID == "" {
		reply(txn.Granted{Code: kerr.InvalidRequest, Producer: txn.None, Epoch: txn.None})
		return
	}
	cl.background(func() {
		if r.Bumps && r.Epoch >= txn.LastEpoch {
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

const (
	// txnOffsetsLoadingVersion is the first version whose clients survive COORDINATOR_LOAD_IN_PROGRESS.
	txnOffsetsLoadingVersion = 2
	// txnOffsetsAbortableVersion is the first version whose clients know TRANSACTION_ABORTABLE.
	txnOffsetsAbortableVersion = 4
	// txnOffsetsJoinVersion is the first version that adds the group's partition without an AddOffsetsToTxn.
	txnOffsetsJoinVersion = 5
	// txnOffsetsByIDVersion is the first version with topic ids, GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).
	txnOffsetsByIDVersion = 6
)

// txnOffsetCommit responds when the offsets are replicated. They become visible when the transaction commits.
func (s *Server) txnOffsetCommit(cl *call, req *kmsg.TxnOffsetCommitRequest) {
	byID := cl.version >= txnOffsetsByIDVersion
	c := s.newCommit(byID, group.Commit{Group: req.Group, Member: req.MemberID, Instance: text(req.InstanceID), Generation: req.Generation, Epochs: byID})
	txn := backend.Txn{
		ID: req.TransactionalID, Producer: req.ProducerID, ProducerEpoch: req.ProducerEpoch, Sequence: -1,
		Add: cl.version >= txnOffsetsJoinVersion, Abortable: cl.version >= txnOffsetsAbortableVersion,
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			c.add(t.Topic, t.TopicID, p.Partition, group.Offset{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: text(p.Metadata)})
		}
	}
	reply := func(code kerr.Code) {
		if code == kerr.CoordinatorLoadInProgress && cl.version < txnOffsetsLoadingVersion {
			code = kerr.CoordinatorNotAvailable
		}
		resp := response[*kmsg.TxnOffsetCommitResponse](cl)
		for _, t := range req.Topics {
			out := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
			for _, p := range t.Partitions {
				out.Partitions = append(out.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: c.nextCode(code)})
			}
			resp.Topics = append(resp.Topics, out)
		}
		cl.reply(resp)
	}
	switch {
	case !c.anyExists:
		reply(kerr.None)
	case req.Group == "":
		reply(kerr.InvalidGroupID)
	default:
		cl.inline = false
		s.backend.Offsets.CommitTxn(txn, c.Commit, reply)
	}
}

// bumpingTxnVersion is the transaction.version of Kafka in which each transaction has an epoch of its own.
const bumpingTxnVersion = 2

// writeTxnMarkers responds when every marker is replicated or refused. Transaction coordinators send this request, and
// so does Kafka's tool that aborts a hanging transaction.
func (s *Server) writeTxnMarkers(cl *call, req *kmsg.WriteTxnMarkersRequest) {
	cl.background(func() {
		resp := response[*kmsg.WriteTxnMarkersResponse](cl)
		resp.Markers = make([]kmsg.WriteTxnMarkersResponseMarker, len(req.Markers))
		now := time.Now().UnixMilli()
		var left sync.WaitGroup
		for i := range req.Markers {
			requested, out := &req.Markers[i], &resp.Markers[i]
			m := batch.Marker{Type: batch.Abort, CoordinatorEpoch: requested.CoordinatorEpoch, Timestamp: now}
			if requested.Committed {
				m.Type = batch.Commit
			}
			out.ProducerID, out.Topics = requested.ProducerID, make([]kmsg.WriteTxnMarkersResponseMarkerTopic, len(requested.Topics))
			for j, t := range requested.Topics {
				out.Topics[j].Topic = t.Topic
				out.Topics[j].Partitions = make([]kmsg.WriteTxnMarkersResponseMarkerTopicPartition, len(t.Partitions))
				for k, index := range t.Partitions {
					result := &out.Topics[j].Partitions[k]
					result.Partition = index
					p, code := s.backend.Logs.Find(t.Topic, index)
					if p == nil {
						result.ErrorCode = int16(code)
						continue
					}
					left.Add(1)
					p.AppendMarker(requested.ProducerID, requested.ProducerEpoch, m, requested.TransactionVersion >= bumpingTxnVersion, func(code kerr.Code) {
						result.ErrorCode = int16(code)
						left.Done()
					})
				}
			}
		}
		left.Wait()
		cl.reply(resp)
	})
}
