package api

import (
	"bytes"
	"cmp"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The versions of JoinGroup from which a client behaves differently.
const (
	joinKnownIDVersion        = 4 // a new member is first given its id, and joins again with it (KIP-394)
	joinNullProtocolVersion   = 7 // the protocol's name in the response may be null
	joinSkipAssignmentVersion = 9 // a returning static leader can be told to keep the assignment (KIP-814)
)

// joinGroup responds to JoinGroup when the group's rebalance is complete.
func (s *Server) joinGroup(cl *call, req *kmsg.JoinGroupRequest) {
	if req.Group == "" {
		cl.joinReply(classicgroup.JoinReply{Code: kerr.InvalidGroupID, Generation: -1, MemberID: req.MemberID})
		return
	}
	j := classicgroup.Join{
		MemberID: req.MemberID, InstanceID: apimsg.Text(req.InstanceID),
		RequireKnownMemberID: cl.version >= joinKnownIDVersion, SkipsAssignment: cl.version >= joinSkipAssignmentVersion,
		ClientID: cl.clientID, ClientHost: cl.conn.memberHost(),
		SessionTimeout: int64(req.SessionTimeoutMillis), RebalanceTimeout: int64(req.RebalanceTimeoutMillis),
		ProtocolType: req.ProtocolType, Protocols: make([]classicgroup.Protocol, len(req.Protocols)),
	}
	for i := range req.Protocols {
		j.Protocols[i] = classicgroup.Protocol{Name: req.Protocols[i].Name, Metadata: bytes.Clone(req.Protocols[i].Metadata)}
	}
	if j.MemberID == "" {
		j.NewMemberID = s.backend.Members.NewMemberID(cmp.Or(j.InstanceID, cl.clientID))
	}
	s.logReason("a member joins its group", req.Group, cmp.Or(j.MemberID, j.NewMemberID), req.Reason)
	cl.inline = false // another goroutine may respond, and must not block on this socket
	s.backend.Members.Join(req.Group, j, cl.joinReply)
}

// reasonBytesMax bounds what is logged of a reason.
const reasonBytesMax = 255

// logReason logs the reason that a client gives for joining or leaving (KIP-800).
func (s *Server) logReason(what, name, member string, reason *string) {
	if why := apimsg.Text(reason); why != "" {
		s.cfg.Logger.Debug(what, "group", name, "member", member, "reason", why[:min(len(why), reasonBytesMax)])
	}
}

func (cl *call) joinReply(r classicgroup.JoinReply) {
	resp := response[*kmsg.JoinGroupResponse](cl)
	resp.ErrorCode = int16(r.Code)
	resp.Generation = r.Generation
	resp.LeaderID = r.Leader
	resp.MemberID = r.MemberID
	resp.SkipAssignment = r.SkipAssignment
	resp.ProtocolType = apimsg.Optional(r.ProtocolType)
	resp.Protocol = apimsg.Optional(r.Protocol)
	if resp.Protocol == nil && cl.version < joinNullProtocolVersion {
		resp.Protocol = new(string)
	}
	for _, m := range r.Members {
		out := kmsg.JoinGroupResponseMember{MemberID: m.MemberID, InstanceID: apimsg.Optional(m.InstanceID), ProtocolMetadata: m.Metadata}
		resp.Members = append(resp.Members, out)
	}
	cl.reply(resp)
}
