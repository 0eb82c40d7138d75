package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// deleteRecords handles DeleteRecords in the background, because it writes to disk. The response waits for the in-sync
// replicas: otherwise the records would reappear if one of them became the leader.
func (s *Server) deleteRecords(cl *call, req *kmsg.DeleteRecordsRequest) {
	cl.backgroundFor(adminTimeout(req.TimeoutMillis), func(ctx context.Context) {
		resp := response[*kmsg.DeleteRecordsResponse](cl)
		var waits []func()
		for i := range req.Topics {
			rt := &req.Topics[i]
			out := kmsg.DeleteRecordsResponseTopic{Topic: rt.Topic, Partitions: make([]kmsg.DeleteRecordsResponseTopicPartition, len(rt.Partitions))}
			for j := range rt.Partitions {
				po := &out.Partitions[j]
				po.Partition = rt.Partitions[j].Partition
				po.LowWatermark = -1
				p, code := s.backend.Logs.Find(rt.Topic, rt.Partitions[j].Partition)
				if p != nil { // by now the image has the topic
					code = s.checkTopicChange(rt.Topic, deleteRecordsOf).Code
				}
				if p != nil && code == kerr.None {
					po.LowWatermark, code = p.DeleteRecords(rt.Partitions[j].Offset)
				}
				po.ErrorCode = int16(code)
				if code == kerr.None {
					waits = append(waits, func() { po.ErrorCode = int16(p.AwaitDeleted(ctx, po.LowWatermark)) })
				}
			}
			resp.Topics = append(resp.Topics, out)
		}
		for _, wait := range waits {
			wait()
		}
		cl.reply(resp)
	})
}
