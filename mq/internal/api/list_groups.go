package api

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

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
