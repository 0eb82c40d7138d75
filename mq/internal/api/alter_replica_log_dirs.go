package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
)

// alterReplicaLogDirs responds to AlterReplicaLogDirs (KIP-113) when the moves have begun.
func (s *Server) alterReplicaLogDirs(cl *call, req *kmsg.AlterReplicaLogDirsRequest) {
	cl.background(func() {
		resp := response[*kmsg.AlterReplicaLogDirsResponse](cl)
		apimsg.RespondMoves(req, resp, s.backend.Dirs.MoveReplica)
		cl.reply(resp)
	})
}
