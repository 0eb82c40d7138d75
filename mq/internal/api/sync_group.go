package api

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// syncGroup responds to SyncGroup when the leader's assignment is replicated.
func (s *Server) syncGroup(cl *call, req *kmsg.SyncGroupRequest) {
	sy := classicgroup.Sync{
		MemberID: req.MemberID, InstanceID: apimsg.Text(req.InstanceID), Generation: req.Generation,
		ProtocolType: apimsg.Text(req.ProtocolType), Protocol: apimsg.Text(req.Protocol),
	}
	for i := range req.GroupAssignment {
		a := &req.GroupAssignment[i]
		sy.Assignments = append(sy.Assignments, classicgroup.Assignment{MemberID: a.MemberID, Data: bytes.Clone(a.MemberAssignment)})
	}

	reply := func(r classicgroup.SyncReply) {
		if r.Code == kerr.CoordinatorLoadInProgress {
			r.Code = kerr.RebalanceInProgress // as Kafka does: a rebalance is lost with its coordinator, and the member joins again
		}
		resp := response[*kmsg.SyncGroupResponse](cl)
		resp.ErrorCode = int16(r.Code)
		resp.MemberAssignment = r.Assignment
		resp.ProtocolType = apimsg.Optional(r.ProtocolType)
		resp.Protocol = apimsg.Optional(r.Protocol)
		if resp.MemberAssignment == nil {
			resp.MemberAssignment = []byte{}
		}
		cl.reply(resp)
	}
	if req.Group == "" {
		reply(classicgroup.SyncReply{Code: kerr.InvalidGroupID})
		return
	}
	cl.inline = false // another goroutine may call reply, and must not block on the socket
	s.backend.Members.Sync(req.Group, sy, reply)
}
