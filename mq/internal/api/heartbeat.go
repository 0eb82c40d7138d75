package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func (s *Server) heartbeat(cl *call, req *kmsg.HeartbeatRequest) {
	resp := response[*kmsg.HeartbeatResponse](cl)
	if req.Group == "" {
		resp.ErrorCode = int16(kerr.InvalidGroupID)
		cl.reply(resp)
		return
	}
	code := s.backend.Members.Heartbeat(req.Group, req.MemberID, apimsg.Text(req.InstanceID), req.Generation)
	if code == kerr.CoordinatorLoadInProgress {
		code = kerr.None // as in Kafka: the member's session begins when its group has been loaded
	}
	resp.ErrorCode = int16(code)
	cl.reply(resp)
}
