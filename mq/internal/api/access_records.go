package api

import (
	"cmp"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// The rules for the records of partitions.

func (a *access) produce(req *kmsg.ProduceRequest, no *kmsg.ProduceResponse) bool {
	whole := kerr.None
	if req.TransactionID != nil {
		whole = a.need(acl.Write, acl.Txn, *req.TransactionID)
	}
	no.Topics = sift(&req.Topics, func(t *kmsg.ProduceRequestTopic) kerr.Code {
		return cmp.Or(whole, a.needTopic(acl.Write, t.Topic, t.TopicID, produceIDsVersion))
	}, func(t *kmsg.ProduceRequestTopic, code int16) kmsg.ProduceResponseTopic {
		out := kmsg.ProduceResponseTopic{Topic: strings.Clone(t.Topic), TopicID: t.TopicID}
		for i := range t.Partitions {
			p := kmsg.NewProduceResponseTopicPartition()
			p.Partition, p.ErrorCode, p.BaseOffset = t.Partitions[i].Partition, code, -1
			out.Partitions = append(out.Partitions, p)
		}
		return out
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.ProduceResponse) *[]kmsg.ProduceResponseTopic { return &r.Topics })
}

// isFollower says that a request claims to be another replica's.
func isFollower(req *kmsg.FetchRequest) bool {
	if req.Version >= fetchReplicaStateVersion {
		return req.ReplicaState.ID >= 0
	}
	return req.ReplicaID >= 0
}

// fetch refuses followers that are no brokers. A consumer's session has partitions that its request does not name, so the handler asks needFetch for each.
func (a *access) fetch(req *kmsg.FetchRequest, no *kmsg.FetchResponse) bool {
	if !isFollower(req) || a.needCluster(acl.ClusterAction) == kerr.None {
		return true
	}
	if req.SessionEpoch > 0 {
		return passes(&no.ErrorCode, kerr.FetchSessionIDNotFound)
	}
	for _, t := range req.Topics {
		out := kmsg.FetchResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for i := range t.Partitions {
			p := kmsg.NewFetchResponseTopicPartition()
			p.Partition, p.ErrorCode, p.HighWatermark, p.RecordBatches = t.Partitions[i].Partition, int16(kerr.TopicAuthorizationFailed), -1, []byte{}
			out.Partitions = append(out.Partitions, p)
		}
		no.Topics = append(no.Topics, out)
	}
	return false
}

// needFetch says why a Fetch that has passed its rule may not read a topic.
func (a *access) needFetch(t topicRef, follower bool) kerr.Code {
	if a == nil || follower {
		return kerr.None
	}
	return a.needTopic(acl.Read, t.name, t.id, fetchIDsVersion)
}

func (a *access) listOffsets(req *kmsg.ListOffsetsRequest, no *kmsg.ListOffsetsResponse) bool {
	no.Topics = sift(&req.Topics, func(t *kmsg.ListOffsetsRequestTopic) kerr.Code {
		return a.need(acl.Describe, acl.Topic, t.Topic)
	}, func(t *kmsg.ListOffsetsRequestTopic, code int16) kmsg.ListOffsetsResponseTopic {
		out := kmsg.ListOffsetsResponseTopic{Topic: t.Topic}
		for i := range t.Partitions {
			p := kmsg.NewListOffsetsResponseTopicPartition()
			p.Partition, p.ErrorCode = t.Partitions[i].Partition, code
			out.Partitions = append(out.Partitions, p)
		}
		return out
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.ListOffsetsResponse) *[]kmsg.ListOffsetsResponseTopic { return &r.Topics })
}

func (a *access) offsetForLeaderEpoch(req *kmsg.OffsetForLeaderEpochRequest, no *kmsg.OffsetForLeaderEpochResponse) bool {
	if a.canCluster(acl.ClusterAction) {
		return true
	}
	no.Topics = sift(&req.Topics, func(t *kmsg.OffsetForLeaderEpochRequestTopic) kerr.Code {
		return a.need(acl.Describe, acl.Topic, t.Topic)
	}, func(t *kmsg.OffsetForLeaderEpochRequestTopic, code int16) kmsg.OffsetForLeaderEpochResponseTopic {
		out := kmsg.OffsetForLeaderEpochResponseTopic{Topic: t.Topic}
		for i := range t.Partitions {
			p := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			p.Partition, p.ErrorCode = t.Partitions[i].Partition, code
			out.Partitions = append(out.Partitions, p)
		}
		return out
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.OffsetForLeaderEpochResponse) *[]kmsg.OffsetForLeaderEpochResponseTopic { return &r.Topics })
}

func (a *access) deleteRecords(req *kmsg.DeleteRecordsRequest, no *kmsg.DeleteRecordsResponse) bool {
	no.Topics = sift(&req.Topics, func(t *kmsg.DeleteRecordsRequestTopic) kerr.Code {
		return a.need(acl.Delete, acl.Topic, t.Topic)
	}, func(t *kmsg.DeleteRecordsRequestTopic, code int16) kmsg.DeleteRecordsResponseTopic {
		out := kmsg.DeleteRecordsResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.DeleteRecordsResponseTopicPartition{Partition: p.Partition, LowWatermark: -1, ErrorCode: code})
		}
		return out
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.DeleteRecordsResponse) *[]kmsg.DeleteRecordsResponseTopic { return &r.Topics })
}

func (a *access) describeProducers(req *kmsg.DescribeProducersRequest, no *kmsg.DescribeProducersResponse) bool {
	no.Topics = sift(&req.Topics, func(t *kmsg.DescribeProducersRequestTopic) kerr.Code {
		return a.need(acl.Read, acl.Topic, t.Topic)
	}, func(t *kmsg.DescribeProducersRequestTopic, code int16) kmsg.DescribeProducersResponseTopic {
		out := kmsg.DescribeProducersResponseTopic{Topic: t.Topic}
		for _, p := range distinct(t.Partitions) {
			out.Partitions = append(out.Partitions, kmsg.DescribeProducersResponseTopicPartition{Partition: p, ErrorCode: code})
		}
		return out
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.DescribeProducersResponse) *[]kmsg.DescribeProducersResponseTopic { return &r.Topics })
}
