package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func (s *Server) offsetDelete(cl *call, req *kmsg.OffsetDeleteRequest) {
	cl.background(func() {
		resp := response[*kmsg.OffsetDeleteResponse](cl)
		if req.Group == "" {
			resp.ErrorCode = int16(kerr.InvalidGroupID)
			cl.reply(resp)
			return
		}
		img := s.backend.Metadata.Image()
		var requested []classicgroup.TopicPartition
		for i := range req.Topics {
			for j := range req.Topics[i].Partitions {
				tp := classicgroup.TopicPartition{Topic: req.Topics[i].Topic, Partition: req.Topics[i].Partitions[j].Partition}
				if img.Partition(tp.Topic, tp.Partition) != nil {
					requested = append(requested, tp)
				}
			}
		}
		codes, code := s.backend.Offsets.Delete(s.ctx, req.Group, requested)
		resp.ErrorCode = int16(code)
		if code != kerr.None {
			cl.reply(resp)
			return
		}

		// requested and codes follow the order of the request, but lack the partitions that do not exist.
		for i := range req.Topics {
			t := kmsg.OffsetDeleteResponseTopic{Topic: req.Topics[i].Topic}
			for j := range req.Topics[i].Partitions {
				p := kmsg.OffsetDeleteResponseTopicPartition{Partition: req.Topics[i].Partitions[j].Partition, ErrorCode: int16(kerr.UnknownTopicOrPartition)}
				if len(requested) > 0 && requested[0] == (classicgroup.TopicPartition{Topic: t.Topic, Partition: p.Partition}) {
					p.ErrorCode = int16(codes[0])
					requested, codes = requested[1:], codes[1:]
				}
				t.Partitions = append(t.Partitions, p)
			}
			resp.Topics = append(resp.Topics, t)
		}
		cl.reply(resp)
	})
}
