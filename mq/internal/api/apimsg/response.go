package apimsg

import (
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// NoOffset is the response for a partition that has no committed offset, or an error.
func NoOffset(partition int32, code kerr.Code) kmsg.OffsetFetchResponseGroupTopicPartition {
	return kmsg.OffsetFetchResponseGroupTopicPartition{Partition: partition, Offset: -1, LeaderEpoch: -1, Metadata: new(string), ErrorCode: int16(code)}
}

// UnknownTopic is the entry of Metadata for a topic that does not exist, or that the client may not see.
func UnknownTopic(name *string, id [16]byte, code kerr.Code) kmsg.MetadataResponseTopic {
	t := kmsg.NewMetadataResponseTopic()
	t.ErrorCode = int16(code)
	t.Topic = name
	t.TopicID = id
	return t
}

// DescribedPage converts a topic of Metadata for DescribeTopicPartitions. Like Metadata, it does not show the
// eligible replicas.
func DescribedPage(t *kmsg.MetadataResponseTopic) kmsg.DescribeTopicPartitionsResponseTopic {
	out := kmsg.DescribeTopicPartitionsResponseTopic{
		ErrorCode: t.ErrorCode, Topic: t.Topic, TopicID: t.TopicID, IsInternal: t.IsInternal, AuthorizedOperations: t.AuthorizedOperations,
	}
	for _, p := range t.Partitions {
		if p.ErrorCode != 0 {
			p.Leader = -1
		}
		out.Partitions = append(out.Partitions, kmsg.DescribeTopicPartitionsResponseTopicPartition{
			Partition: p.Partition, LeaderID: p.Leader, LeaderEpoch: p.LeaderEpoch, Replicas: p.Replicas, ISR: p.ISR,
			EligibleLeaderReplicas: []int32{}, LastKnownELR: []int32{}, OfflineReplicas: p.OfflineReplicas,
		})
	}
	return out
}

// RespondMoves calls move for each partition of the request, and adds the result to resp. If the request names several
// directories for a partition, the last directory counts.
func RespondMoves(req *kmsg.AlterReplicaLogDirsRequest, resp *kmsg.AlterReplicaLogDirsResponse, move func(topic string, partition int32, dir string) kerr.Code) {
	targets := map[string]map[int32]string{}
	for _, d := range req.Dirs {
		for _, t := range d.Topics {
			for _, n := range t.Partitions {
				if targets[t.Topic] == nil {
					targets[t.Topic] = map[int32]string{}
				}
				targets[t.Topic][n] = d.Dir
			}
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(targets)) {
		t := kmsg.AlterReplicaLogDirsResponseTopic{Topic: topic}
		for _, n := range slices.Sorted(maps.Keys(targets[topic])) {
			t.Partitions = append(t.Partitions, kmsg.AlterReplicaLogDirsResponseTopicPartition{Partition: n, ErrorCode: int16(move(topic, n, targets[topic][n]))})
		}
		resp.Topics = append(resp.Topics, t)
	}
}

// AlteredQuota is the result for one entry of AlterClientQuotas.
func AlteredQuota(entry *kmsg.AlterClientQuotasRequestEntry, out backend.Outcome) kmsg.AlterClientQuotasResponseEntry {
	r := kmsg.AlterClientQuotasResponseEntry{ErrorCode: int16(out.Code), ErrorMessage: Optional(out.Text)}
	for _, part := range entry.Entity {
		r.Entity = append(r.Entity, kmsg.AlterClientQuotasResponseEntryEntity{Type: part.Type, Name: part.Name})
	}
	return r
}

// Optional returns a pointer to s, or nil for "".
func Optional(s string) *string {
	if s == "" {
		return nil
	}
	return new(s) // &s would also allocate for empty strings
}
