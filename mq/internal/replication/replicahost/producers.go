package replicahost

import (
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// producersFor returns, if a response may make a follower start its log anew, what the leader knows of the producers
// below that start. See replicastate.Replica.HandleFetch for the cases.
func (p *Replica) producersFor(r *backend.Read, res *backend.ReadResult) []byte {
	switch logEnd := res.LastStable; {
	case res.Code == kerr.OffsetOutOfRange && r.Offset > logEnd:
		return p.log.ProducersBelow(logEnd)
	case res.Code == kerr.OffsetOutOfRange, res.Code == kerr.None && (res.DivergingEpoch >= 0 || res.Erased > 0):
		return p.log.ProducersBelow(res.LogStart)
	}
	return nil
}
