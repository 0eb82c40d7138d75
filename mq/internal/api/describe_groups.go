package api

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// describeErrorVersion is the first version in which a group that does not exist is an error.
const describeErrorVersion = 6

// describeGroups handles DescribeGroups. Like Kafka, it describes a missing group as Dead. Clients of older versions
// see a group of the consumer protocol as if it were a classic one.
func (s *Server) describeGroups(cl *call, req *kmsg.DescribeGroupsRequest) {
	resp := response[*kmsg.DescribeGroupsResponse](cl)
	for _, name := range apimsg.Distinct(req.Groups) {
		g := kmsg.NewDescribeGroupsResponseGroup()
		snap, code := s.backend.Groups.Describe(name)
		if code == kerr.None && snap.State == classicgroup.Dead && cl.version < describeErrorVersion {
			snap, code = s.backend.Consumers.DescribeAsClassic(name)
		}
		g.Group = name
		g.ErrorCode = int16(code)
		if code == kerr.None {
			g.State = snap.State.String()
			g.ProtocolType = snap.ProtocolType
			if snap.State == classicgroup.Stable {
				g.Protocol = snap.Protocol
			}
			g.Members = describedMembers(snap)
		}
		if code == kerr.None && snap.State == classicgroup.Dead && cl.version >= describeErrorVersion {
			g.ErrorCode = int16(kerr.GroupIDNotFound)
			g.ErrorMessage = apimsg.Optional(fmt.Sprintf("Group %.1024s not found.", name))
		}
		if req.IncludeAuthorizedOperations && g.ErrorCode == 0 {
			g.AuthorizedOperations = groupOperations
		}
		resp.Groups = append(resp.Groups, g)
	}
	cl.reply(resp)
}

func describedMembers(snap classicgroup.Snapshot) []kmsg.DescribeGroupsResponseGroupMember {
	var out []kmsg.DescribeGroupsResponseGroupMember
	for i := range snap.Members {
		m := &snap.Members[i]
		r := kmsg.DescribeGroupsResponseGroupMember{MemberID: m.MemberID, InstanceID: apimsg.Optional(m.InstanceID), ClientID: m.ClientID, ClientHost: shownHost(m.ClientHost)}
		r.ProtocolMetadata = []byte{}
		r.MemberAssignment = append([]byte{}, m.Assignment...)
		if snap.State == classicgroup.Stable { // during a rebalance the members' metadata is about to change
			r.ProtocolMetadata = append(r.ProtocolMetadata, m.Metadata...)
		}
		out = append(out, r)
	}
	return out
}
