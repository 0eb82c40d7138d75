package api

import (
	"bytes"
	"cmp"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// joinGroup responds to JoinGroup when the group's rebalance is complete.
func (s *Server) joinGroup(cl *call, req *kmsg.JoinGroupRequest) {
	if req.Group == "" {
		cl.joinReply(group.JoinReply{Code: kerr.InvalidGroupID, Generation: -1, MemberID: req.MemberID})
		return
	}
	j := group.Join{
		MemberID: req.MemberID, InstanceID: text(req.InstanceID), RequireKnownMemberID: cl.version >= 4, SkipsAssignment: cl.version >= 9,
		ClientID: cl.clientID, ClientHost: "/" + cl.c.host,
		SessionTimeout: int64(req.SessionTimeoutMillis), RebalanceTimeout: int64(req.RebalanceTimeoutMillis),
		ProtocolType: req.ProtocolType, Protocols: make([]group.Protocol, len(req.Protocols)),
	}
	for i := range req.Protocols {
		j.Protocols[i] = group.Protocol{Name: req.Protocols[i].Name, Metadata: bytes.Clone(req.Protocols[i].Metadata)}
	}
	if j.MemberID == "" {
		j.NewMemberID = s.backend.Members.NewMemberID(cmp.Or(j.InstanceID, cl.clientID))
	}
	s.logReason("a member joins its group", req.Group, cmp.Or(j.MemberID, j.NewMemberID), req.Reason)
	cl.inline = false
	s.backend.Members.Join(req.Group, j, cl.joinReply)
}

// reasonBytesMax bounds what is logged of a reason.
const reasonBytesMax = 255

// logReason logs the reason that a client gives for joining or leaving (KIP-800).
func (s *Server) logReason(what, name, member string, reason *string) {
	if why := text(reason); why != "" {
		s.cfg.Logger.Debug(what, "group", name, "member", member, "reason", why[:min(len(why), reasonBytesMax)])
	}
}

func (cl *call) joinReply(r group.JoinReply) {
	resp := response[*kmsg.JoinGroupResponse](cl)
	resp.ErrorCode, resp.Generation, resp.LeaderID, resp.MemberID = int16(r.Code), r.Generation, r.Leader, r.MemberID
	resp.SkipAssignment = r.SkipAssignment
	resp.ProtocolType = optional(r.ProtocolType)
	resp.Protocol = optional(r.Protocol)
	if resp.Protocol == nil && cl.version < 7 {
		resp.Protocol = new(string)
	}
	for _, m := range r.Members {
		out := kmsg.JoinGroupResponseMember{MemberID: m.MemberID, InstanceID: optional(m.InstanceID), ProtocolMetadata: m.Metadata}
		resp.Members = append(resp.Members, out)
	}
	cl.reply(resp)
}

// syncGroup responds to SyncGroup when the leader's assignment is replicated.
func (s *Server) syncGroup(cl *call, req *kmsg.SyncGroupRequest) {
	sy := group.Sync{
		MemberID: req.MemberID, InstanceID: text(req.InstanceID), Generation: req.Generation,
		ProtocolType: text(req.ProtocolType), Protocol: text(req.Protocol),
	}
	for i := range req.GroupAssignment {
		a := &req.GroupAssignment[i]
		sy.Assignments = append(sy.Assignments, group.Assignment{MemberID: a.MemberID, Data: bytes.Clone(a.MemberAssignment)})
	}
	reply := func(r group.SyncReply) {
		if r.Code == kerr.CoordinatorLoadInProgress {
			r.Code = kerr.RebalanceInProgress // as Kafka does: a rebalance is lost with its coordinator, and the member joins again
		}
		resp := response[*kmsg.SyncGroupResponse](cl)
		resp.ErrorCode, resp.MemberAssignment = int16(r.Code), r.Assignment
		resp.ProtocolType, resp.Protocol = optional(r.ProtocolType), optional(r.Protocol)
		if resp.MemberAssignment == nil {
			resp.MemberAssignment = []byte{}
		}
		cl.reply(resp)
	}
	if req.Group == "" {
		reply(group.SyncReply{Code: kerr.InvalidGroupID})
		return
	}
	cl.inline = false
	s.backend.Members.Sync(req.Group, sy, reply)
}

func (s *Server) heartbeat(cl *call, req *kmsg.HeartbeatRequest) {
	resp := response[*kmsg.HeartbeatResponse](cl)
	if req.Group == "" {
		resp.ErrorCode = int16(kerr.InvalidGroupID)
		cl.reply(resp)
		return
	}
	code := s.backend.Members.Heartbeat(req.Group, req.MemberID, text(req.InstanceID), req.Generation)
	if code == kerr.CoordinatorLoadInProgress {
		code = kerr.None // as in Kafka: the member's session begins when its group has been loaded
	}
	resp.ErrorCode = int16(code)
	cl.reply(resp)
}

// leaveGroup handles LeaveGroup. Before version 3 one member leaves, and its error is the response's.
func (s *Server) leaveGroup(cl *call, req *kmsg.LeaveGroupRequest) {
	resp := response[*kmsg.LeaveGroupResponse](cl)
	if req.Group == "" {
		resp.ErrorCode = int16(kerr.InvalidGroupID)
		cl.reply(resp)
		return
	}
	var leavers []group.Leaver
	if cl.version < 3 {
		leavers = []group.Leaver{{MemberID: req.MemberID}}
	}
	for i := range req.Members {
		leavers = append(leavers, group.Leaver{MemberID: req.Members[i].MemberID, InstanceID: text(req.Members[i].InstanceID)})
		s.logReason("a member leaves its group", req.Group, cmp.Or(leavers[i].MemberID, leavers[i].InstanceID), req.Members[i].Reason)
	}
	code, codes := s.backend.Members.Leave(req.Group, leavers)
	resp.ErrorCode = int16(code)
	if cl.version < 3 && code == kerr.None {
		resp.ErrorCode = int16(codes[0])
	}
	if cl.version >= 3 && code == kerr.None {
		for i, l := range leavers {
			m := kmsg.LeaveGroupResponseMember{MemberID: l.MemberID, InstanceID: optional(l.InstanceID), ErrorCode: int16(codes[i])}
			resp.Members = append(resp.Members, m)
		}
	}
	cl.reply(resp)
}
