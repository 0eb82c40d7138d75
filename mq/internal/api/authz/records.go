package authz

import (
	"cmp"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file has the authorization rules of the requests that read or write records.
//
// A rule returns true if the handler is to run, and otherwise the client gets the response denied. To refuse only some
// items, removeDenied takes them out of the request, and mergeDenied has their errors added to the handler's response.

func (a *Access) produce(req *kmsg.ProduceRequest, denied *kmsg.ProduceResponse) bool {
	txnCode := kerr.None
	if req.TransactionID != nil {
		txnCode = a.Need(acl.Write, acl.Txn, *req.TransactionID)
	}
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.ProduceRequestTopic) kerr.Code {
		return cmp.Or(txnCode, a.needTopic(acl.Write, t.Topic, t.TopicID, apimsg.ProduceIDsVersion))
	}, func(t *kmsg.ProduceRequestTopic, code int16) kmsg.ProduceResponseTopic {
		out := kmsg.ProduceResponseTopic{Topic: strings.Clone(t.Topic), TopicID: t.TopicID}
		for i := range t.Partitions {
			p := kmsg.NewProduceResponseTopicPartition()
			p.Partition = t.Partitions[i].Partition
			p.ErrorCode = code
			p.BaseOffset = -1
			out.Partitions = append(out.Partitions, p)
		}
		return out
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.ProduceResponse) *[]kmsg.ProduceResponseTopic { return &r.Topics })
}

// fetch refuses followers that are not brokers. For consumers the handler calls NeedFetch, because a fetch session has
// partitions that the request does not name.
func (a *Access) fetch(req *kmsg.FetchRequest, denied *kmsg.FetchResponse) bool {
	if !apimsg.IsFollower(req) || a.needCluster(acl.ClusterAction) == kerr.None {
		return true
	}
	if req.SessionEpoch > 0 { // the follower then sends a full request, whose partitions can carry the error
		denied.ErrorCode = int16(kerr.FetchSessionIDNotFound)
		return false
	}
	for _, t := range req.Topics {
		out := kmsg.FetchResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for i := range t.Partitions {
			p := kmsg.NewFetchResponseTopicPartition()
			p.Partition = t.Partitions[i].Partition
			p.ErrorCode = int16(kerr.TopicAuthorizationFailed)
			p.HighWatermark = -1
			p.RecordBatches = []byte{}
			out.Partitions = append(out.Partitions, p)
		}
		denied.Topics = append(denied.Topics, out)
	}
	return false
}

// NeedFetch checks that a Fetch which has passed its rule may read a topic.
func (a *Access) NeedFetch(name string, id [16]byte, follower bool) kerr.Code {
	if a == nil || follower { // a nil Access allows everything, and fetch has checked a follower
		return kerr.None
	}
	return a.needTopic(acl.Read, name, id, apimsg.FetchIDsVersion)
}

func (a *Access) listOffsets(req *kmsg.ListOffsetsRequest, denied *kmsg.ListOffsetsResponse) bool {
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.ListOffsetsRequestTopic) kerr.Code {
		return a.Need(acl.Describe, acl.Topic, t.Topic)
	}, func(t *kmsg.ListOffsetsRequestTopic, code int16) kmsg.ListOffsetsResponseTopic {
		out := kmsg.ListOffsetsResponseTopic{Topic: t.Topic}
		for i := range t.Partitions {
			p := kmsg.NewListOffsetsResponseTopicPartition()
			p.Partition = t.Partitions[i].Partition
			p.ErrorCode = code
			out.Partitions = append(out.Partitions, p)
		}
		return out
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.ListOffsetsResponse) *[]kmsg.ListOffsetsResponseTopic { return &r.Topics })
}

func (a *Access) offsetForLeaderEpoch(req *kmsg.OffsetForLeaderEpochRequest, denied *kmsg.OffsetForLeaderEpochResponse) bool {
	if a.CanCluster(acl.ClusterAction) { // brokers may ask about every topic
		return true
	}
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.OffsetForLeaderEpochRequestTopic) kerr.Code {
		return a.Need(acl.Describe, acl.Topic, t.Topic)
	}, func(t *kmsg.OffsetForLeaderEpochRequestTopic, code int16) kmsg.OffsetForLeaderEpochResponseTopic {
		out := kmsg.OffsetForLeaderEpochResponseTopic{Topic: t.Topic}
		for i := range t.Partitions {
			p := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			p.Partition = t.Partitions[i].Partition
			p.ErrorCode = code
			out.Partitions = append(out.Partitions, p)
		}
		return out
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.OffsetForLeaderEpochResponse) *[]kmsg.OffsetForLeaderEpochResponseTopic { return &r.Topics })
}

func (a *Access) deleteRecords(req *kmsg.DeleteRecordsRequest, denied *kmsg.DeleteRecordsResponse) bool {
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.DeleteRecordsRequestTopic) kerr.Code {
		return a.Need(acl.Delete, acl.Topic, t.Topic)
	}, func(t *kmsg.DeleteRecordsRequestTopic, code int16) kmsg.DeleteRecordsResponseTopic {
		out := kmsg.DeleteRecordsResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.DeleteRecordsResponseTopicPartition{Partition: p.Partition, LowWatermark: -1, ErrorCode: code})
		}
		return out
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.DeleteRecordsResponse) *[]kmsg.DeleteRecordsResponseTopic { return &r.Topics })
}

func (a *Access) describeProducers(req *kmsg.DescribeProducersRequest, denied *kmsg.DescribeProducersResponse) bool {
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.DescribeProducersRequestTopic) kerr.Code {
		return a.Need(acl.Read, acl.Topic, t.Topic)
	}, func(t *kmsg.DescribeProducersRequestTopic, code int16) kmsg.DescribeProducersResponseTopic {
		out := kmsg.DescribeProducersResponseTopic{Topic: t.Topic}
		for _, p := range apimsg.Distinct(t.Partitions) {
			out.Partitions = append(out.Partitions, kmsg.DescribeProducersResponseTopicPartition{Partition: p, ErrorCode: code})
		}
		return out
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.DescribeProducersResponse) *[]kmsg.DescribeProducersResponseTopic { return &r.Topics })
}

// relay needs only Describe. The handler checks each publication and subscription (relayLink.authorizeLocked).
func (a *Access) relay(req *relay.Request, denied *relay.Response) bool {
	denied.Code = a.Need(acl.Describe, acl.Topic, string(req.Topic))
	return denied.Code == kerr.None
}

// DeniesReplies reports whether an ACL expressly denies the client the replies to its requests on a relay topic.
func (a *Access) DeniesReplies(topic string) bool {
	return a.img.ACLs.Judge(a.client, acl.Read, acl.Topic, topic+relay.RepliesSuffix) == acl.Denied
}
