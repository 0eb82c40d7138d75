package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// namedOffsetVersions has the first version of ListOffsets that supports each special timestamp.
var namedOffsetVersions = map[int64]int16{
	backend.OffsetLatest: 0, backend.OffsetEarliest: 0, backend.OffsetMaxTimestamp: 7, backend.OffsetEarliestLocal: 8, backend.OffsetLatestTiered: 9, backend.OffsetPendingUpload: 11,
}

func (s *Server) listOffsets(cl *call, req *kmsg.ListOffsetsRequest) {
	resp := response[*kmsg.ListOffsetsResponse](cl)
	requested := map[partitionRef]int{} // a search reads the log, so a partition may be named only once
	for i := range req.Topics {
		for _, rp := range req.Topics[i].Partitions {
			requested[partitionRef{topicRef{name: req.Topics[i].Topic}, rp.Partition}]++
		}
	}

	var ends listedEnds
	for i := range req.Topics {
		rt := &req.Topics[i]
		out := kmsg.ListOffsetsResponseTopic{Topic: rt.Topic}
		rt.Partitions = apimsg.DistinctBy(rt.Partitions, func(p *kmsg.ListOffsetsRequestTopicPartition) int32 { return p.Partition })
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			po := kmsg.NewListOffsetsResponseTopicPartition()
			po.Partition = rp.Partition
			po.Offset = -1
			po.Timestamp = -1
			po.LeaderEpoch = -1
			current := rp.CurrentLeaderEpoch
			if cl.version < 4 {
				current = -1
			}
			if requested[partitionRef{topicRef{name: rt.Topic}, rp.Partition}] > 1 {
				po.ErrorCode = int16(kerr.InvalidRequest)
			} else if since, ok := namedOffsetVersions[rp.Timestamp]; rp.Timestamp < 0 && (!ok || cl.version < since) {
				po.ErrorCode = int16(kerr.UnsupportedVersion)
			} else {
				r, leader := s.listOffset(req, rt.Topic, rp, current)
				clientNeedsEnd := req.ReplicaID < 0 && rp.Timestamp != backend.OffsetEarliest
				if leader != nil && r.Code == kerr.None && clientNeedsEnd {
					ends.leaders = append(ends.leaders, leader)
					ends.places = append(ends.places, [2]int{i, j})
				}
				if r.Code == kerr.OffsetNotAvailable && cl.version < 5 {
					r.Code = kerr.LeaderNotAvailable // as in Kafka: older clients would give up on a code that they do not know
				}
				po.ErrorCode = int16(r.Code)
				po.Offset = r.Offset
				po.Timestamp = r.Timestamp
				po.LeaderEpoch = r.LeaderEpoch
				if cl.version == 0 && r.Offset >= 0 && rp.MaxNumOffsets > 0 { // monitors such as Burrow still use version 0
					po.OldStyleOffsets = []int64{r.Offset}
				}
			}
			out.Partitions = append(out.Partitions, po)
		}
		resp.Topics = append(resp.Topics, out)
	}
	s.withdrawUnconfirmed(resp, ends)
	cl.reply(resp)
}

// listedEnds has the results in a response that depend on where a log ends.
type listedEnds struct {
	leaders []backend.Partition
	places  [][2]int // by leader: the indexes of its topic and its partition in the response
}

// withdrawUnconfirmed replaces the results of leaders that may have been replaced, since a successor's log may be
// longer.
func (s *Server) withdrawUnconfirmed(resp *kmsg.ListOffsetsResponse, ends listedEnds) {
	unconfirmed := s.backend.Logs.Unconfirmed(s.ctx, ends.leaders)
	for i, at := range ends.places {
		if unconfirmed[ends.leaders[i]] {
			po := &resp.Topics[at[0]].Partitions[at[1]]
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

// listOffset returns the result for one partition, and the leader that has given it, if one has.
func (s *Server) listOffset(
	req *kmsg.ListOffsetsRequest, topic string, rp *kmsg.ListOffsetsRequestTopicPartition, epoch int32,
) (backend.ListedOffset, backend.Partition) {
	if req.ReplicaID == anyReplica && rp.Timestamp == backend.OffsetLatest {
		if id, _, ok := s.backend.Metadata.Image().Topic(topic); ok {
			if p := s.backend.Logs.Replica(id, rp.Partition); p != nil {
				return p.LogEnd(), nil
			}
		}
	}
	p, code := s.backend.Logs.Find(topic, rp.Partition)
	if p == nil {
		return backend.ListedOffset{Code: code, Offset: -1, Timestamp: -1, LeaderEpoch: -1}, nil
	}
	return p.ListOffset(epoch, rp.Timestamp, req.ReplicaID >= 0, req.IsolationLevel == readCommitted), p
}
