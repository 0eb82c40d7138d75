package authz

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// The rules for producers' ids and transactions. A rule returns true if the handler is to run. Otherwise the client
// gets the response denied. permits stores an error code there, and reports whether it is None.
//
// To refuse only some items, removeDenied takes them out of the request, and mergeDenied has their errors added to the
// handler's response. amend registers any other change to that response. Need logs a denial, and Can does not.

func (a *Access) initProducerID(req *kmsg.InitProducerIDRequest, denied *kmsg.InitProducerIDResponse) bool {
	denied.ProducerEpoch = -1
	if req.TransactionalID != nil {
		return permits(&denied.ErrorCode, a.Need(acl.Write, acl.Txn, *req.TransactionalID))
	}
	// An idempotent producer needs Write on any one topic (KIP-679), or the older permission on the cluster.
	writesSomeTopic := a.grants(a.img.ACLs.JudgeSome(a.client, acl.Write, acl.Topic))
	return writesSomeTopic || permits(&denied.ErrorCode, a.needCluster(acl.IdempotentWrite))
}

// addPartitionsToTxn adds no partition if one is refused. So denied gets an error for the permitted ones too.
func (a *Access) addPartitionsToTxn(req *kmsg.AddPartitionsToTxnRequest, denied *kmsg.AddPartitionsToTxnResponse) bool {
	if req.Version >= apimsg.BrokersJoinVersion { // only brokers send these versions
		return permits(&denied.ErrorCode, a.needCluster(acl.ClusterAction))
	}
	requestCode := a.Need(acl.Write, acl.Txn, req.TransactionalID)
	refused := requestCode != kerr.None
	for _, t := range req.Topics {
		code := cmp.Or(requestCode, a.Need(acl.Write, acl.Topic, t.Topic))
		if code == kerr.None && topicname.Internal(t.Topic) {
			code = kerr.TopicAuthorizationFailed
		}
		refused = refused || code != kerr.None
		out := kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			codeIfPermitted := kerr.OperationNotAttempted
			if a.img.Partition(t.Topic, p) == nil {
				codeIfPermitted = kerr.UnknownTopicOrPartition
			}
			out.Partitions = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: p, ErrorCode: int16(cmp.Or(code, codeIfPermitted))})
		}
		denied.Topics = append(denied.Topics, out)
	}
	return !refused
}

func (a *Access) addOffsetsToTxn(req *kmsg.AddOffsetsToTxnRequest, denied *kmsg.AddOffsetsToTxnResponse) bool {
	return permits(&denied.ErrorCode, cmp.Or(a.Need(acl.Write, acl.Txn, req.TransactionalID), a.Need(acl.Read, acl.Group, req.Group)))
}

func (a *Access) endTxn(req *kmsg.EndTxnRequest, denied *kmsg.EndTxnResponse) bool {
	return permits(&denied.ErrorCode, a.Need(acl.Write, acl.Txn, req.TransactionalID))
}

func (a *Access) txnOffsetCommit(req *kmsg.TxnOffsetCommitRequest, denied *kmsg.TxnOffsetCommitResponse) bool {
	requestCode := cmp.Or(a.Need(acl.Write, acl.Txn, req.TransactionalID), a.Need(acl.Read, acl.Group, req.Group))
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.TxnOffsetCommitRequestTopic) kerr.Code {
		return cmp.Or(requestCode, a.needTopic(acl.Read, t.Topic, t.TopicID, apimsg.TxnOffsetsByIDVersion))
	}, func(t *kmsg.TxnOffsetCommitRequestTopic, code int16) kmsg.TxnOffsetCommitResponseTopic {
		out := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		return out
	})
	return requestCode == kerr.None && mergeDenied(a, len(req.Topics), denied, func(r *kmsg.TxnOffsetCommitResponse) *[]kmsg.TxnOffsetCommitResponseTopic { return &r.Topics })
}

// writeTxnMarkers admits brokers, and administrators who abort a hanging transaction.
func (a *Access) writeTxnMarkers(req *kmsg.WriteTxnMarkersRequest, denied *kmsg.WriteTxnMarkersResponse) bool {
	if a.CanCluster(acl.Alter) || a.needCluster(acl.ClusterAction) == kerr.None {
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

func (a *Access) describeTransactions(req *kmsg.DescribeTransactionsRequest, denied *kmsg.DescribeTransactionsResponse) bool {
	type state = kmsg.DescribeTransactionsResponseTransactionState
	req.TransactionalIDs = apimsg.Distinct(req.TransactionalIDs)
	denied.TransactionStates = removeDenied(&req.TransactionalIDs, func(id *string) kerr.Code {
		return a.Need(acl.Describe, acl.Txn, *id)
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

func (a *Access) listTransactions(_ *kmsg.ListTransactionsRequest, _ *kmsg.ListTransactionsResponse) bool {
	amend(a, func(resp *kmsg.ListTransactionsResponse) {
		resp.TransactionStates = slices.DeleteFunc(resp.TransactionStates, func(s kmsg.ListTransactionsResponseTransactionState) bool {
			return !a.Can(acl.Describe, acl.Txn, s.TransactionalID)
		})
	})
	return true
}
