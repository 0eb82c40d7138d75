package replica

import (
	"slices"
)

// ReadReplica chooses, on the leader, a follower from which a consumer can read at offset (KIP-392): of those that near accepts, that
// are in sync and whose logs reach there, the one that has most.
func (r *Replica) ReadReplica(offset int64, near func(broker int32) bool) (broker int32, ok bool) {
	end := offset - 1
	for i := range r.members {
		if m := &r.members[i]; m.start <= offset && m.end > end && slices.Contains(r.state.ISR, m.broker) && near(m.broker) {
			broker, end, ok = m.broker, m.end, true
		}
	}
	return broker, ok
}

// FollowsInSync reports whether the replica is a follower in the ISR, whose records below its high watermark are the leader's.
func (r *Replica) FollowsInSync() bool {
	return r.role.Kind == Follower && slices.Contains(r.state.ISR, r.cfg.Broker)
}
