package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"
)

// describeLogDirs handles DescribeLogDirs (KIP-113).
func (s *Server) describeLogDirs(cl *call, req *kmsg.DescribeLogDirsRequest) {
	cl.background(func() {
		resp := response[*kmsg.DescribeLogDirsResponse](cl)
		resp.Dirs = s.backend.Dirs.LogDirs(selection(req.Topics, func(t kmsg.DescribeLogDirsRequestTopic) (string, []int32) { return t.Topic, t.Partitions }))
		cl.reply(resp)
	})
}
