package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	// txnOffsetsLoadingVersion is the first version whose clients survive COORDINATOR_LOAD_IN_PROGRESS.
	txnOffsetsLoadingVersion = 2
	// txnOffsetsAbortableVersion is the first version whose clients know TRANSACTION_ABORTABLE.
	txnOffsetsAbortableVersion = 4
	// txnOffsetsJoinVersion is the first version that adds the group's partition without an AddOffsetsToTxn.
	txnOffsetsJoinVersion = 5
)

// txnOffsetCommit responds when the offsets are replicated. They become visible when the transaction commits.
func (s *Server) txnOffsetCommit(cl *call, req *kmsg.TxnOffsetCommitRequest) {
	byID := cl.version >= apimsg.TxnOffsetsByIDVersion
	c := s.newCommit(byID, classicgroup.Commit{Group: req.Group, Member: req.MemberID, Instance: apimsg.Text(req.InstanceID), Generation: req.Generation, KnowsMemberEpochs: byID})
	txn := backend.Txn{
		ID: req.TransactionalID, Producer: req.ProducerID, ProducerEpoch: req.ProducerEpoch, Sequence: -1,
		Add: cl.version >= txnOffsetsJoinVersion, Abortable: cl.version >= txnOffsetsAbortableVersion,
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			c.add(t.Topic, t.TopicID, p.Partition, classicgroup.Offset{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: apimsg.Text(p.Metadata)})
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
