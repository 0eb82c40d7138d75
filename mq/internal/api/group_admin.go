package api

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// describeErrorVersion is the first version in which a group that does not exist is an error.
const describeErrorVersion = 6

// describeGroups handles DescribeGroups. Like Kafka, it describes a missing or non-classic group as Dead.
func (s *Server) describeGroups(cl *call, req *kmsg.DescribeGroupsRequest) {
	resp := response[*kmsg.DescribeGroupsResponse](cl)
	for _, name := range distinct(req.Groups) {
		g := kmsg.NewDescribeGroupsResponseGroup()
		snap, code := s.backend.Groups.Describe(name)
		if code == kerr.None && snap.State == group.Dead && cl.version < describeErrorVersion {
			snap, code = s.backend.Consumers.DescribeAsClassic(name)
		}
		g.Group, g.ErrorCode = name, int16(code)
		if code == kerr.None {
			g.State, g.ProtocolType = snap.State.String(), snap.ProtocolType
			if snap.State == group.Stable {
				g.Protocol = snap.Protocol
			}
			g.Members = describedMembers(snap)
		}
		if code == kerr.None && snap.State == group.Dead && cl.version >= describeErrorVersion {
			g.ErrorCode, g.ErrorMessage = int16(kerr.GroupIDNotFound), optional(fmt.Sprintf("Group %.1024s not found.", name))
		}
		if req.IncludeAuthorizedOperations && g.ErrorCode == 0 {
			g.AuthorizedOperations = groupOperations
		}
		resp.Groups = append(resp.Groups, g)
	}
	cl.reply(resp)
}

func describedMembers(snap group.Snapshot) []kmsg.DescribeGroupsResponseGroupMember {
	var out []kmsg.DescribeGroupsResponseGroupMember
	for i := range snap.Members {
		m := &snap.Members[i]
		r := kmsg.DescribeGroupsResponseGroupMember{MemberID: m.MemberID, InstanceID: optional(m.InstanceID), ClientID: m.ClientID, ClientHost: m.ClientHost}
		r.ProtocolMetadata, r.MemberAssignment = []byte{}, append([]byte{}, m.Assignment...)
		if snap.State == group.Stable { // during a rebalance the members' metadata is about to change
			r.ProtocolMetadata = append(r.ProtocolMetadata, m.Metadata...)
		}
		out = append(out, r)
	}
	return out
}

// listGroups handles ListGroups with the groups that this broker coordinates.
func (s *Server) listGroups(cl *call, req *kmsg.ListGroupsRequest) {
	resp := response[*kmsg.ListGroupsResponse](cl)
	groups, code := s.backend.Groups.List()
	resp.ErrorCode = int16(code)
	wanted := func(filter []string, value string) bool {
		return len(filter) == 0 || slices.ContainsFunc(filter, func(f string) bool { return strings.EqualFold(f, value) })
	}
	for _, l := range groups {
		if !wanted(req.StatesFilter, l.State) || !wanted(req.TypesFilter, l.Type) {
			continue
		}
		g := kmsg.ListGroupsResponseGroup{Group: l.Group, ProtocolType: l.ProtocolType, GroupState: l.State, GroupType: l.Type}
		resp.Groups = append(resp.Groups, g)
	}
	cl.reply(resp)
}

func (s *Server) deleteGroups(cl *call, req *kmsg.DeleteGroupsRequest) {
	cl.background(func() {
		resp := response[*kmsg.DeleteGroupsResponse](cl)
		for _, name := range req.Groups {
			g := kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: int16(s.backend.Groups.DeleteGroup(s.ctx, name))}
			resp.Groups = append(resp.Groups, g)
		}
		cl.reply(resp)
	})
}

func (s *Server) offsetDelete(cl *call, req *kmsg.OffsetDeleteRequest) {
	cl.background(func() {
		resp := response[*kmsg.OffsetDeleteResponse](cl)
		if req.Group == "" {
			resp.ErrorCode = int16(kerr.InvalidGroupID)
			cl.reply(resp)
			return
		}
		img := s.backend.Metadata.Image()
		var requested []group.TopicPartition
		for i := range req.Topics {
			for j := range req.Topics[i].Partitions {
				if tp := (group.TopicPartition{Topic: req.Topics[i].Topic, Partition: req.Topics[i].Partitions[j].Partition}); img.Partition(tp.Topic, tp.Partition) != nil {
					requested = append(requested, tp)
				}
			}
		}
		codes, code := s.backend.Offsets.Delete(s.ctx, req.Group, requested)
		if resp.ErrorCode = int16(code); code != kerr.None {
			cl.reply(resp)
			return
		}
		for i := range req.Topics {
			t := kmsg.OffsetDeleteResponseTopic{Topic: req.Topics[i].Topic}
			for j := range req.Topics[i].Partitions {
				p := kmsg.OffsetDeleteResponseTopicPartition{Partition: req.Topics[i].Partitions[j].Partition, ErrorCode: int16(kerr.UnknownTopicOrPartition)}
				if len(requested) > 0 && requested[0] == (group.TopicPartition{Topic: t.Topic, Partition: p.Partition}) {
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
