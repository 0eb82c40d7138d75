package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// commitEpochsVersion is the first version whose clients know groups of the consumer protocol.
const commitEpochsVersion = 9

// offsetIDsVersion is the first version of OffsetCommit and OffsetFetch in which topics go by their ids.
const offsetIDsVersion = 10

// offsetCommit answers OffsetCommit when the offsets are replicated. Partitions that do not exist, or come with too long a text, are
// refused one by one.
func (s *Server) offsetCommit(cl *call) {
	req := cl.req.(*kmsg.OffsetCommitRequest)
	c := group.Commit{Group: req.Group, Member: req.MemberID, Instance: text(req.InstanceID), Generation: req.Generation, Retention: req.RetentionTimeMillis}
	c.Epochs = cl.version >= commitEpochsVersion
	refuse := s.offsetGuard()
	known := false
	for i := range req.Topics {
		if cl.version >= offsetIDsVersion {
			req.Topics[i].Topic = topicName(s.backend.Metadata.Image(), req.Topics[i].TopicID)
		}
		for j := range req.Topics[i].Partitions {
			p := &req.Topics[i].Partitions[j]
			tp := group.TopicPartition{Topic: req.Topics[i].Topic, Partition: p.Partition}
			why := refuse(tp, p.Metadata)
			if known = known || why != kerr.UnknownTopicOrPartition; why != kerr.None {
				continue
			}
			o := group.Offset{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: text(p.Metadata)}
			if cl.version < 6 {
				o.LeaderEpoch = -1
			}
			c.Offsets = append(c.Offsets, group.OffsetCommit{TopicPartition: tp, Offset: o})
		}
	}
	reply := func(code kerr.Code) {
		resp := response[*kmsg.OffsetCommitResponse](cl)
		for i := range req.Topics {
			t := kmsg.NewOffsetCommitResponseTopic()
			t.Topic, t.TopicID = req.Topics[i].Topic, req.Topics[i].TopicID
			for j := range req.Topics[i].Partitions {
				p := kmsg.NewOffsetCommitResponseTopicPartition()
				p.Partition, p.ErrorCode = req.Topics[i].Partitions[j].Partition, int16(code)
				if why := refuse(group.TopicPartition{Topic: t.Topic, Partition: p.Partition}, req.Topics[i].Partitions[j].Metadata); code == kerr.None || why == kerr.UnknownTopicOrPartition {
					p.ErrorCode = int16(why)
				}
				if cl.version >= offsetIDsVersion && t.Topic == "" {
					p.ErrorCode = int16(kerr.UnknownTopicID)
				}
				t.Partitions = append(t.Partitions, p)
			}
			resp.Topics = append(resp.Topics, t)
		}
		cl.reply(resp)
	}
	if !known { // the group hears nothing of it, and is not made by it
		reply(kerr.None)
		return
	}
	if cl.version == 0 {
		cl.background(func() { reply(s.backend.ZnodeOffsets.CommitToZnodes(s.ctx, c.Group, c.Offsets)) })
		return
	}
	cl.inline = false
	s.backend.Offsets.Commit(c, reply)
}

// offsetGuard returns what says why a partition's offset is not committed, with the client's text: None if it may be.
func (s *Server) offsetGuard() func(tp group.TopicPartition, metadata *string) kerr.Code {
	img, textMax := s.backend.Metadata.Image(), s.backend.Offsets.MetadataBytesMax()
	return func(tp group.TopicPartition, metadata *string) kerr.Code {
		switch {
		case img.Partition(tp.Topic, tp.Partition) == nil:
			return kerr.UnknownTopicOrPartition
		case len(text(metadata)) > textMax:
			return kerr.OffsetMetadataTooLarge
		}
		return kerr.None
	}
}
