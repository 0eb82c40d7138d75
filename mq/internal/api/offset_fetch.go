package api

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// offsetFetch handles OffsetFetch. From version 2 on, null topics select all of the group's offsets. From version 7 on,
// clients can require offsets that no pending commit is about to replace.
func (s *Server) offsetFetch(cl *call, req *kmsg.OffsetFetchRequest) {
	resp := response[*kmsg.OffsetFetchResponse](cl)
	// With this tag, our own client asks for how long offsets are kept.
	if wire.Tagged(&req.UnknownTags, wire.RetentionTag) != nil {
		resp.UnknownTags.Set(wire.RetentionTag, binary.BigEndian.AppendUint64(nil, uint64(s.cfg.OffsetsRetention.Milliseconds())))
	}
	if cl.version >= apimsg.OffsetFetchGroupsVersion {
		for _, g := range apimsg.DistinctBy(req.Groups, func(g *kmsg.OffsetFetchRequestGroup) string { return g.Group }) {
			resp.Groups = append(resp.Groups, s.offsetFetchGroup(cl, &g, req.RequireStable))
		}
		cl.reply(resp)
		return
	}

	var requested []classicgroup.TopicPartition // nil selects all offsets, and an empty list none
	if req.Topics != nil {
		requested = []classicgroup.TopicPartition{}
	}
	for i := range req.Topics {
		for _, p := range req.Topics[i].Partitions {
			requested = append(requested, classicgroup.TopicPartition{Topic: req.Topics[i].Topic, Partition: p})
		}
	}

	requested = apimsg.Distinct(requested)
	if cl.version == 0 { // as in Kafka, this version keeps offsets in ZooKeeper
		cl.background(func() {
			offsets, code := s.backend.ZnodeOffsets.FetchFromZnodes(s.ctx, req.Group, requested)
			replyOffsets(cl, resp, requested, offsets, code)
		})
		return
	}
	offsets, code := s.backend.Offsets.Fetch(req.Group, requested, req.RequireStable)
	replyOffsets(cl, resp, requested, offsets, code)
}

// replyOffsets responds to a request of the versions that name one group.
func replyOffsets(cl *call, resp *kmsg.OffsetFetchResponse, requested []classicgroup.TopicPartition, offsets []classicgroup.OffsetFetched, code kerr.Code) {
	resp.ErrorCode = int16(code)
	if code != kerr.None {
		// Versions 0 and 1 have no error code for the group, so each requested partition repeats it.
		offsets = make([]classicgroup.OffsetFetched, len(requested))
		for i := range offsets {
			offsets[i].TopicPartition = requested[i]
		}
	}

	for i := range offsets {
		o := &offsets[i]
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != o.Topic {
			resp.Topics = append(resp.Topics, kmsg.OffsetFetchResponseTopic{Topic: o.Topic})
		}
		p := kmsg.OffsetFetchResponseTopicPartition(fetchedOffset(o))
		if code != kerr.None {
			p.ErrorCode = int16(code)
		} else if cl.version == 0 && !o.Known {
			p.ErrorCode = int16(kerr.UnknownTopicOrPartition)
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	cl.reply(resp)
}

// offsetFetchGroup returns the result for one of many groups. From version 9 on a member identifies itself.
func (s *Server) offsetFetchGroup(cl *call, g *kmsg.OffsetFetchRequestGroup, stable bool) kmsg.OffsetFetchResponseGroup {
	resp := kmsg.OffsetFetchResponseGroup{Group: g.Group}
	var requested []classicgroup.TopicPartition // nil selects all offsets, and an empty list none
	if g.Topics != nil {
		requested = []classicgroup.TopicPartition{}
	}
	img := s.backend.Metadata.Image()
	byID := cl.version >= apimsg.OffsetIDsVersion
	var unknown []kmsg.OffsetFetchResponseGroupTopic
	for i := range g.Topics {
		t := &g.Topics[i]
		if byID {
			t.Topic = apimsg.TopicName(img, t.TopicID)
			if t.Topic == "" {
				unknown = append(unknown, refusedOffsets(t, kerr.UnknownTopicID))
				continue
			}
		}
		for _, p := range t.Partitions {
			requested = append(requested, classicgroup.TopicPartition{Topic: t.Topic, Partition: p})
		}
	}
	requested = apimsg.Distinct(requested)

	var offsets []classicgroup.OffsetFetched
	code := s.backend.Consumers.ValidateFetch(g.Group, apimsg.Text(g.MemberID), g.MemberEpoch)
	if code == kerr.None {
		offsets, code = s.backend.Offsets.Fetch(g.Group, requested, stable)
	}
	resp.ErrorCode = int16(code)
	if code != kerr.None {
		return resp
	}

	for i := range offsets {
		o := &offsets[i]
		id, _, exists := img.Topic(o.Topic)
		if byID && !exists { // a deleted topic has no id by which the response could name it
			continue
		}
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != o.Topic {
			resp.Topics = append(resp.Topics, kmsg.OffsetFetchResponseGroupTopic{Topic: o.Topic, TopicID: id})
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, fetchedOffset(o))
	}
	resp.Topics = append(resp.Topics, unknown...)
	return resp
}

// refusedOffsets returns the same error for all partitions of a topic.
func refusedOffsets(t *kmsg.OffsetFetchRequestGroupTopic, code kerr.Code) kmsg.OffsetFetchResponseGroupTopic {
	out := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic, TopicID: t.TopicID}
	for _, index := range t.Partitions {
		out.Partitions = append(out.Partitions, apimsg.NoOffset(index, code))
	}
	return out
}

func fetchedOffset(o *classicgroup.OffsetFetched) kmsg.OffsetFetchResponseGroupTopicPartition {
	p := apimsg.NoOffset(o.Partition, kerr.None)
	switch {
	case o.Unstable:
		p.ErrorCode = int16(kerr.UnstableOffsetCommit)
	case o.Known:
		p.Offset = o.Offset.Offset
		p.LeaderEpoch = o.LeaderEpoch
		p.Metadata = wire.MetadataField(o.Metadata, &p.UnknownTags)
	}
	return p
}
