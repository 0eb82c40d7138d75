package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// namedOffsetVersions has the first version of ListOffsets that supports each special timestamp.
var namedOffsetVersions = map[int64]int16{
	backend.OffsetLatest:        0,
	backend.OffsetEarliest:      0,
	backend.OffsetMaxTimestamp:  7,
	backend.OffsetEarliestLocal: 8,
	backend.OffsetLatestTiered:  9,
	backend.OffsetPendingUpload: 11,
}

// listOffsets handles ListOffsets. A leader that has been replaced without knowing it could report too low a log end.
// So listOffsets has the backend confirm the leaders before it responds.
func (s *Server) listOffsets(cl *call, req *kmsg.ListOffsetsRequest) {
	resp := response[*kmsg.ListOffsetsResponse](cl)
	timesNamed := map[partitionRef]int{} // a search reads the log, so a partition may be named only once
	for i := range req.Topics {
		for _, rp := range req.Topics[i].Partitions {
			timesNamed[partitionRef{topicRef{name: req.Topics[i].Topic}, rp.Partition}]++
		}
	}

	var ends listedEnds
	for i := range req.Topics {
		rt := &req.Topics[i]
		out := kmsg.ListOffsetsResponseTopic{Topic: rt.Topic}
		rt.Partitions = apimsg.DistinctBy(rt.Partitions, func(p *kmsg.ListOffsetsRequestTopicPartition) int32 { return p.Partition })
		out.Partitions = make([]kmsg.ListOffsetsResponseTopicPartition, len(rt.Partitions))
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			if timesNamed[partitionRef{topicRef{name: rt.Topic}, rp.Partition}] > 1 {
				out.Partitions[j] = listedPartition(cl.version, rp, noOffset(kerr.InvalidRequest))
				continue
			}
			r, leader := s.listOffset(req, rt.Topic, rp)
			out.Partitions[j] = listedPartition(cl.version, rp, r)
			// A client has a negative replica id. Every result but the earliest offset depends on where the log ends.
			clientNeedsEnd := req.ReplicaID < 0 && rp.Timestamp != backend.OffsetEarliest
			if leader != nil && r.Code == kerr.None && clientNeedsEnd {
				ends.leaders = append(ends.leaders, leader)
				ends.results = append(ends.results, &out.Partitions[j])
			}
		}
		resp.Topics = append(resp.Topics, out)
	}
	s.withdrawUnconfirmed(ends)
	cl.reply(resp)
}

// noOffset returns the result for a partition with an error.
func noOffset(code kerr.Code) backend.ListedOffset {
	return backend.ListedOffset{Code: code, Offset: -1, Timestamp: -1, LeaderEpoch: -1}
}

// listedPartition converts a partition's result for a response of the given version.
func listedPartition(version int16, rp *kmsg.ListOffsetsRequestTopicPartition, r backend.ListedOffset) kmsg.ListOffsetsResponseTopicPartition {
	if r.Code == kerr.OffsetNotAvailable && version < 5 {
		r.Code = kerr.LeaderNotAvailable // as in Kafka: older clients would give up on a code that they do not know
	}
	out := kmsg.ListOffsetsResponseTopicPartition{
		Partition: rp.Partition, ErrorCode: int16(r.Code), Offset: r.Offset, Timestamp: r.Timestamp, LeaderEpoch: r.LeaderEpoch,
	}
	if version == 0 && r.Offset >= 0 && rp.MaxNumOffsets > 0 { // monitors such as Burrow still use version 0
		out.OldStyleOffsets = []int64{r.Offset}
	}
	return out
}

// listedEnds has the results in a response that depend on where a log ends.
type listedEnds struct {
	leaders []backend.Partition
	results []*kmsg.ListOffsetsResponseTopicPartition // results[i] is from leaders[i]
}

// withdrawUnconfirmed fails the results of leaders that may have been replaced, since a successor's log may be longer.
func (s *Server) withdrawUnconfirmed(ends listedEnds) {
	unconfirmed := s.backend.Logs.Unconfirmed(s.ctx, ends.leaders)
	for i, po := range ends.results {
		if unconfirmed[ends.leaders[i]] {
			po.ErrorCode = int16(kerr.NotLeaderOrFollower)
			po.Offset = -1
			po.Timestamp = -1
			po.LeaderEpoch = -1
			po.OldStyleOffsets = nil
		}
	}
}

// anyReplica is the replica id with which a tool queries a broker's own replica, leader or not.
const anyReplica = -2

// listOffset returns the result for one partition. If it has asked the leader replica, it returns that replica too.
func (s *Server) listOffset(
	req *kmsg.ListOffsetsRequest, topic string, rp *kmsg.ListOffsetsRequestTopicPartition,
) (backend.ListedOffset, backend.Partition) {
	if rp.Timestamp < 0 {
		if since, known := namedOffsetVersions[rp.Timestamp]; !known || req.Version < since {
			return noOffset(kerr.UnsupportedVersion), nil
		}
	}
	if req.ReplicaID == anyReplica && rp.Timestamp == backend.OffsetLatest {
		if id, _, ok := s.backend.Metadata.Image().Topic(topic); ok {
			if p := s.backend.Logs.Replica(id, rp.Partition); p != nil {
				return p.LogEnd(), nil
			}
		}
	}
	p, code := s.backend.Logs.Find(topic, rp.Partition)
	if p == nil {
		return noOffset(code), nil
	}
	epoch := rp.CurrentLeaderEpoch
	if req.Version < 4 {
		epoch = -1 // the request has no epoch to check
	}
	fromReplica := req.ReplicaID >= 0
	return p.ListOffset(epoch, rp.Timestamp, fromReplica, req.IsolationLevel == readCommitted), p
}
