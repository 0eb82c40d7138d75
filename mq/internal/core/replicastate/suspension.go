package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A leader may have been replaced without being able to change its role, and its clients would then wait in vain. So
// such a leader is suspended: it refuses clients, who then look for the new leader (R18). There are two causes.
//
// A hanging disk may hold the lock that a change of role needs. The broker then passes the partition's new state to
// Foresee. If that has a later leader epoch, the leader knows that it is replaced, and is suspended.
//
// Or the broker has not reached ZooKeeper for so long that its session must have expired, and calls Lapse. That alone
// proves nothing: ZooKeeper may be down for all brokers, so that no election can happen. But a successor comes from the
// ISR or the eligible replicas, and stops fetching. So after a lapse the leader goes by those:
//
//	all of them keep fetching                                    it serves clients
//	one has not fetched for Config.FetchTicks                    it is suspended
//	one is fit to lead, and the leader's own disk has stalled    it is suspended
//
// A suspended leader still serves followers. So it resumes if the silent member fetches again, or if the broker has a
// session again and calls Renew.

type suspension struct {
	lapsed           bool  // the broker's session must have expired
	ownDiskStalled   bool  // the replica's disk has stalled too
	unconfirmedSince int   // the tick since which the session is unconfirmed
	newestEpoch      int32 // the newest leader epoch that is known to have begun
	droppedVersion   int32 // the newest version of the state that is known to lack this replica in its ISR; -1: none
	suspended        bool  // the replica leads, and refuses clients
	moved            bool  // suspended has changed since the last Ready
}

// Lapse records that the broker's session must have expired. ticks says for how long ZooKeeper has not confirmed it.
// stalled says that the replica's disk has stalled too: a healthy member of the ISR is then about to take over, whether
// it still fetches or not.
func (r *Replica) Lapse(ticks int, stalled bool) {
	r.suspension.lapsed = true
	r.suspension.ownDiskStalled = stalled
	r.suspension.unconfirmedSince = r.now - ticks
	r.updateSuspension()
}

// Renew records that the broker is registered, in a session that the ensemble has confirmed.
func (r *Replica) Renew() {
	r.suspension.lapsed = false
	r.updateSuspension()
}

// Foresee shows the replica a state that the caller cannot apply yet, because the log is locked by a disk that hangs.
func (r *Replica) Foresee(s zklayout.PartitionState, version int32) {
	r.suspension.newestEpoch = max(r.suspension.newestEpoch, s.LeaderEpoch)
	if !slices.Contains(s.ISR, r.cfg.Broker) {
		r.suspension.droppedVersion = max(r.suspension.droppedVersion, version)
	}
	r.updateSuspension()
}

// Suspended reports whether the replica leads, but refuses clients.
func (r *Replica) Suspended() bool { return r.suspension.suspended }

// stateIsCurrent reports whether the state in effect is the newest, as far as the replica can tell. It is the
// counterpart of suspension for a follower, which otherwise cannot trust that it is still in the ISR.
func (r *Replica) stateIsCurrent() bool {
	return !r.suspension.lapsed && r.suspension.newestEpoch <= r.role.Epoch && r.suspension.droppedVersion <= r.version
}

// updateSuspension suspends or resumes a leader, by the two causes above.
func (r *Replica) updateSuspension() {
	s := &r.suspension
	suspended := false
	if r.role.Kind == Leader {
		replaced := s.newestEpoch > r.role.Epoch
		suspended = replaced || (s.lapsed && slices.ContainsFunc(r.members, r.mayTakeOver))
	}
	if suspended == s.suspended {
		return
	}
	s.suspended = suspended
	s.moved = true
	if suspended {
		r.failAllWaiters(kerr.NotLeaderOrFollower)
	}
}

// Fetches returns the number of followers' fetches so far, for Confirmed.
func (r *Replica) Fetches() int64 { return r.fetches }

// Confirmed reports whether the replica leads, and every other electable replica has fetched from it since Fetches
// returned fetchesBefore. Then no other leader had been elected at that time.
func (r *Replica) Confirmed(fetchesBefore int64) bool {
	return r.role.Kind == Leader && !slices.ContainsFunc(r.members, func(m member) bool { return r.electable(m) && m.fetchNumber <= fetchesBefore })
}

// electable reports whether a member is eligible, in the ISR, or in an ISR that this leader has proposed.
func (r *Replica) electable(m member) bool {
	inISR := slices.Contains(r.state.ISR, m.broker) || slices.Contains(r.stateWrites.proposedISR, m.broker)
	return inISR || slices.Contains(r.state.Eligible, m.broker)
}

// mayTakeOver reports whether a member may have replaced this leader, or is about to. The member's silence counts
// only from the time at which this broker lost contact with ZooKeeper.
func (r *Replica) mayTakeOver(m member) bool {
	if !r.electable(m) {
		return false
	}
	silent := r.now-max(m.fetchedAt, r.suspension.unconfirmedSince) > r.cfg.FetchTicks
	return silent || (r.suspension.ownDiskStalled && r.fitness(m.broker).Leads)
}
