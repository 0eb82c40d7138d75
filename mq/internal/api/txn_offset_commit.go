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
	// txnOffsetsJoinVersion is the first version whose clients send no AddOffsetsToTxn. The request itself adds the
	// group's partition of __consumer_offsets to the transaction.
	txnOffsetsJoinVersion = 5
)

// txnOffsetCommit responds when the offsets are replicated. They become visible when the transaction commits.
//
// The response has an error code for each partition, but the coordinator returns only one:
//
//  1. commit.add checks each partition, and remembers a code for it. It leaves out an offset whose partition does not
//     exist, or whose metadata is too long.
//  2. The group's coordinator writes the remaining offsets.
//  3. commit.nextCode returns the remembered codes in the same order. If the coordinator has failed, its error replaces
//     the code of every partition that exists.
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
	case !c.anyExists: // no partition exists, so each has its own error already
		reply(kerr.None)
	case req.Group == "":
		reply(kerr.InvalidGroupID)
	default:
		cl.inline = false // reply may now run on another goroutine, which must not block on this client's socket
		s.backend.Offsets.CommitTxn(txn, c.Commit, reply)
	}
}
