package api

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// leaveGroup handles LeaveGroup. Before version 3 one member leaves, and its error is the response's.
func (s *Server) leaveGroup(cl *call, req *kmsg.LeaveGroupRequest) {
	resp := response[*kmsg.LeaveGroupResponse](cl)
	if req.Group == "" {
		resp.ErrorCode = int16(kerr.InvalidGroupID)
		cl.reply(resp)
		return
	}

	var leavers []classicgroup.Leaver
	if cl.version < 3 {
		leavers = []classicgroup.Leaver{{MemberID: req.MemberID}}
	}
	for i := range req.Members {
		leavers = append(leavers, classicgroup.Leaver{MemberID: req.Members[i].MemberID, InstanceID: apimsg.Text(req.Members[i].InstanceID)})
		s.logReason("a member leaves its group", req.Group, cmp.Or(leavers[i].MemberID, leavers[i].InstanceID), req.Members[i].Reason)
	}

	code, codes := s.backend.Members.Leave(req.Group, leavers)
	resp.ErrorCode = int16(code)
	if cl.version < 3 && code == kerr.None {
		resp.ErrorCode = int16(codes[0])
	}
	if cl.version >= 3 && code == kerr.None {
		for i, l := range leavers {
			m := kmsg.LeaveGroupResponseMember{MemberID: l.MemberID, InstanceID: apimsg.Optional(l.InstanceID), ErrorCode: int16(codes[i])}
			resp.Members = append(resp.Members, m)
		}
	}
	cl.reply(resp)
}
