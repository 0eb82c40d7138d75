package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

const (
	// txnOffsetsLoadingVersion is the first version whose clients survive COORDINATOR_LOAD_IN_PROGRESS.
	txnOffsetsLoadingVersion = 2
	// txnOffsetsAbortableVersion is the first version whose clients know TRANSACTION_ABORTABLE.
	txnOffsetsAbortableVersion = 4
	// txnOffsetsJoinVersion is the first version in which the group's partition joins the transaction by this request. Before, AddOffsetsToTxn has it join.
	txnOffsetsJoinVersion = 5
	// txnOffsetsByIDVersion is the first version that names topics by id, and whose clients know GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).
	txnOffsetsByIDVersion = 6
)

// txnOffsetCommit answers TxnOffsetCommit when the offsets are replicated; they are visible when the transaction is committed.
func (s *Server) txnOffsetCommit(cl *call) {
	req := cl.req.(*kmsg.TxnOffsetCommitRequest)
	byID := cl.version >= txnOffsetsByIDVersion
	if byID {
		img := s.backend.Metadata.Image()
		for i := range req.Topics {
			if t := img.TopicByID(req.Topics[i].TopicID); t != nil {
				req.Topics[i].Topic = t.Name
			}
		}
	}
	c := group.Commit{Group: req.Group, Member: req.MemberID, Instance: text(req.InstanceID), Generation: req.Generation, Epochs: byID}
	t := backend.Txn{
		ID: req.TransactionalID, Producer: req.ProducerID, ProducerEpoch: req.ProducerEpoch, Sequence: -1,
		Add: cl.version >= txnOffsetsJoinVersion, Abortable: cl.version >= txnOffsetsAbortableVersion,
	}
	refuse := s.offsetGuard()
	known := false
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			p := &req.Topics[i].Partitions[j]
			tp := group.TopicPartition{Topic: req.Topics[i].Topic, Partition: p.Partition}
			why := refuse(tp, p.Metadata)
			if known = known || why != kerr.UnknownTopicOrPartition; why == kerr.None {
				o := group.Offset{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: text(p.Metadata)}
				c.Offsets = append(c.Offsets, group.OffsetCommit{TopicPartition: tp, Offset: o})
			}
		}
	}
	reply := func(code kerr.Code) {
		if code == kerr.CoordinatorLoadInProgress && cl.version < txnOffsetsLoadingVersion {
			code = kerr.CoordinatorNotAvailable
		}
		resp := response[*kmsg.TxnOffsetCommitResponse](cl)
		for i := range req.Topics {
			rt := kmsg.NewTxnOffsetCommitResponseTopic()
			rt.Topic, rt.TopicID = req.Topics[i].Topic, req.Topics[i].TopicID
			for j := range req.Topics[i].Partitions {
				p := &req.Topics[i].Partitions[j]
				rp := kmsg.NewTxnOffsetCommitResponseTopicPartition()
				rp.Partition, rp.ErrorCode = p.Partition, int16(code)
				why := refuse(group.TopicPartition{Topic: rt.Topic, Partition: p.Partition}, p.Metadata)
				if byID && rt.Topic == "" {
					rp.ErrorCode = int16(kerr.UnknownTopicID)
				} else if code == kerr.None || why == kerr.UnknownTopicOrPartition {
					rp.ErrorCode = int16(why)
				}
				rt.Partitions = append(rt.Partitions, rp)
			}
			resp.Topics = append(resp.Topics, rt)
		}
		cl.reply(resp)
	}
	switch {
	case !known: // the group hears nothing of it, and is not made by it
		reply(kerr.None)
	case req.Group == "":
		reply(kerr.InvalidGroupID)
	default:
		cl.inline = false
		s.backend.Offsets.CommitTxn(t, c, reply)
	}
}
