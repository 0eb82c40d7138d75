package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// createPartitions handles CreatePartitions, in the background. Only the controller adds partitions. On any other
// broker, forward passes the request on and responds, through fail if it gets no response from the controller.
//
// The controller refuses internal topics (checkTopicChange), and responds once the other brokers show the new
// partitions too (replyToChange).
func (s *Server) createPartitions(cl *call, req *kmsg.CreatePartitionsRequest) {
	cl.backgroundFor(adminTimeout(req.TimeoutMillis), func(ctx context.Context) {
		resp := response[*kmsg.CreatePartitionsResponse](cl)
		addResult := func(topic string, out backend.Outcome) {
			r := kmsg.CreatePartitionsResponseTopic{Topic: topic, ErrorCode: int16(out.Code), ErrorMessage: apimsg.Optional(out.Text)}
			resp.Topics = append(resp.Topics, r)
		}
		fail := func(code kerr.Code) {
			for i := range req.Topics {
				addResult(req.Topics[i].Topic, backend.Outcome{Code: code})
			}
			cl.reply(resp)
		}
		if s.forward(ctx, cl, fail) {
			return
		}
		for i := range req.Topics {
			t := &req.Topics[i]
			if out := s.checkTopicChange(t.Topic, addPartitionsTo); out.Code != kerr.None {
				addResult(t.Topic, out)
				continue
			}
			var assignment [][]int32
			for j := range t.Assignment {
				assignment = append(assignment, t.Assignment[j].Replicas)
			}
			addResult(t.Topic, s.backend.Admin.CreatePartitions(ctx, t.Topic, int(t.Count), assignment, req.ValidateOnly))
		}
		s.replyToChange(cl, resp)
	})
}
