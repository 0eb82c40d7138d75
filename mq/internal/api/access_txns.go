package api

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The rules for producers' ids and transactions.

// brokersJoinVersion is the first version of AddPartitionsToTxn that only brokers send.
const brokersJoinVersion = 4

func (a *access) initProducerID(req *kmsg.InitProducerIDRequest, denied *kmsg.InitProducerIDResponse) bool {
	denied.ProducerEpoch = -1
	if req.TransactionalID != nil {
		return permits(&denied.ErrorCode, a.need(acl.Write, acl.Txn, *req.TransactionalID))
	}
	some := a.img.ACLs.JudgeSome(a.client, acl.Write, acl.Topic)
	return a.grants(some) || permits(&denied.ErrorCode, a.needCluster(acl.IdempotentWrite))
}

// addPartitionsToTxn adds no partition if one is refused.
func (a *access) addPartitionsToTxn(req *kmsg.AddPartitionsToTxnRequest, denied *kmsg.AddPartitionsToTxnResponse) bool {
	if req.Version >= brokersJoinVersion {
		return permits(&denied.ErrorCode, a.needCluster(acl.ClusterAction))
	}
	whole := a.need(acl.Write, acl.Txn, req.TransactionalID)
	refused := whole != kerr.None
	for _, t := range req.Topics {
		code := cmp.Or(whole, a.need(acl.Write, acl.Topic, t.Topic))
		if code == kerr.None && backend.InternalTopic(t.Topic) {
			code = kerr.TopicAuthorizationFailed
		}
		refused = refused || code != kerr.None
		out := kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			otherwise := kerr.OperationNotAttempted
			if a.img.Partition(t.Topic, p) == nil {
				otherwise = kerr.UnknownTopicOrPartition
			}
			out.Partitions = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: p, ErrorCode: int16(cmp.Or(code, otherwise))})
		}
		denied.Topics = append(denied.Topics, out)
	}
	return !refused
}

func (a *access) addOffsetsToTxn(req *kmsg.AddOffsetsToTxnRequest, denied *kmsg.AddOffsetsToTxnResponse) bool {
	return permits(&denied.ErrorCode, cmp.Or(a.need(acl.Write, acl.Txn, req.TransactionalID), a.need(acl.Read, acl.Group, req.Group)))
}

func (a *access) endTxn(req *kmsg.EndTxnRequest, denied *kmsg.EndTxnResponse) bool {
	return permits(&denied.ErrorCode, a.need(acl.Write, acl.Txn, req.TransactionalID))
}

func (a *access) txnOffsetCommit(req *kmsg.TxnOffsetCommitRequest, denied *kmsg.TxnOffsetCommitResponse) bool {
	const idsVersion = 6
	whole := cmp.Or(a.need(acl.Write, acl.Txn, req.TransactionalID), a.need(acl.Read, acl.Group, req.Group))
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.TxnOffsetCommitRequestTopic) kerr.Code {
		return cmp.Or(whole, a.needTopic(acl.Read, t.Topic, t.TopicID, idsVersion))
	}, func(t *kmsg.TxnOffsetCommitRequestTopic, code int16) kmsg.TxnOffsetCommitResponseTopic {
		out := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		return out
	})
	return whole == kerr.None && mergeDenied(a, len(req.Topics), denied, func(r *kmsg.TxnOffsetCommitResponse) *[]kmsg.TxnOffsetCommitResponseTopic { return &r.Topics })
}

// writeTxnMarkers admits brokers, and administrators who abort a hanging transaction.
func (a *access) writeTxnMarkers(req *kmsg.WriteTxnMarkersRequest, denied *kmsg.WriteTxnMarkersResponse) bool {
	if a.canCluster(acl.Alter) || a.needCluster(acl.ClusterAction) == kerr.None {
		return true
	}
	for _, m := range req.Markers {
		marker := kmsg.WriteTxnMarkersResponseMarker{ProducerID: m.ProducerID}
		for _, t := range m.Topics {
			out := kmsg.WriteTxnMarkersResponseMarkerTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				out.Partitions = append(out.Partitions, kmsg.WriteTxnMarkersResponseMarkerTopicPartition{Partition: p, ErrorCode: int16(kerr.ClusterAuthorizationFailed)})
			}
			marker.Topics = append(marker.Topics, out)
		}
		denied.Markers = append(denied.Markers, marker)
	}
	return false
}

func (a *access) describeTransactions(req *kmsg.DescribeTransactionsRequest, denied *kmsg.DescribeTransactionsResponse) bool {
	type state = kmsg.DescribeTransactionsResponseTransactionState
	req.TransactionalIDs = distinct(req.TransactionalIDs)
	denied.TransactionStates = removeDenied(&req.TransactionalIDs, func(id *string) kerr.Code {
		return a.need(acl.Describe, acl.Txn, *id)
	}, func(id *string, code int16) state {
		return state{TransactionalID: *id, ErrorCode: code}
	})
	amend(a, func(resp *kmsg.DescribeTransactionsResponse) {
		for i := range resp.TransactionStates {
			s := &resp.TransactionStates[i]
			s.Topics = slices.DeleteFunc(s.Topics, func(t kmsg.DescribeTransactionsResponseTransactionStateTopic) bool { return !a.canDescribe(t.Topic) })
		}
	})
	return mergeDenied(a, len(req.TransactionalIDs), denied, func(r *kmsg.DescribeTransactionsResponse) *[]state { return &r.TransactionStates })
}

func (a *access) listTransactions(_ *kmsg.ListTransactionsRequest, _ *kmsg.ListTransactionsResponse) bool {
	amend(a, func(resp *kmsg.ListTransactionsResponse) {
		resp.TransactionStates = slices.DeleteFunc(resp.TransactionStates, func(s kmsg.ListTransactionsResponseTransactionState) bool {
			return !a.can(acl.Describe, acl.Txn, s.TransactionalID)
		})
	})
	return true
}
