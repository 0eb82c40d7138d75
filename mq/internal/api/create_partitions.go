package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// createPartitions answers CreatePartitions.
func (s *Server) createPartitions(cl *call) {
	req := cl.req.(*kmsg.CreatePartitionsRequest)
	cl.background(func() {
		ctx, cancel := context.WithTimeout(s.ctx, adminTimeout(req.TimeoutMillis))
		defer cancel()
		resp := response[*kmsg.CreatePartitionsResponse](cl)
		one := func(topic string, out backend.Outcome) {
			r := kmsg.NewCreatePartitionsResponseTopic()
			r.Topic, r.ErrorCode, r.ErrorMessage = topic, int16(out.Code), optional(out.Text)
			resp.Topics = append(resp.Topics, r)
		}
		fail := func(code kerr.Code) {
			for i := range req.Topics {
				one(req.Topics[i].Topic, backend.Outcome{Code: code})
			}
			cl.reply(resp)
		}
		if s.forward(ctx, cl, fail) {
			return
		}
		for i := range req.Topics {
			t := &req.Topics[i]
			if out := s.guard(t.Topic, addPartitionsTo); out.Code != kerr.None {
				one(t.Topic, out)
				continue
			}
			var assignment [][]int32
			for j := range t.Assignment {
				assignment = append(assignment, t.Assignment[j].Replicas)
			}
			one(t.Topic, s.backend.Admin.CreatePartitions(ctx, t.Topic, int(t.Count), assignment, req.ValidateOnly))
		}
		cl.reply(resp)
	})
}
