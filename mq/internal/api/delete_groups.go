package api

import "github.com/twmb/franz-go/pkg/kmsg"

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
