package api

import (
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// alterReplicaLogDirs responds to AlterReplicaLogDirs (KIP-113) when the moves have begun.
func (s *Server) alterReplicaLogDirs(cl *call, req *kmsg.AlterReplicaLogDirsRequest) {
	cl.background(func() {
		resp := response[*kmsg.AlterReplicaLogDirsResponse](cl)
		respondMoves(req, resp, s.backend.Dirs.MoveReplica)
		cl.reply(resp)
	})
}

func (a *access) alterReplicaLogDirs(req *kmsg.AlterReplicaLogDirsRequest, denied *kmsg.AlterReplicaLogDirsResponse) bool {
	code := a.needCluster(acl.Alter)
	if code != kerr.None {
		respondMoves(req, denied, func(string, int32, string) kerr.Code { return code })
	}
	return code == kerr.None
}

// respondMoves adds one result for each partition. If a request names several directories for it, the last counts.
func respondMoves(req *kmsg.AlterReplicaLogDirsRequest, resp *kmsg.AlterReplicaLogDirsResponse, move func(topic string, partition int32, dir string) kerr.Code) {
	targets := map[string]map[int32]string{}
	for _, d := range req.Dirs {
		for _, t := range d.Topics {
			for _, n := range t.Partitions {
				if targets[t.Topic] == nil {
					targets[t.Topic] = map[int32]string{}
				}
				targets[t.Topic][n] = d.Dir
			}
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(targets)) {
		t := kmsg.AlterReplicaLogDirsResponseTopic{Topic: topic}
		for _, n := range slices.Sorted(maps.Keys(targets[topic])) {
			t.Partitions = append(t.Partitions, kmsg.AlterReplicaLogDirsResponseTopicPartition{Partition: n, ErrorCode: int16(move(topic, n, targets[topic][n]))})
		}
		resp.Topics = append(resp.Topics, t)
	}
}
