package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A broker can be registered and yet unable to serve, so leadership follows the ability to serve (R18). A leader has
// two duties in that.
//
// Sick brokers. The controller moves leadership away from them. Until then a sick leader keeps all members of its ISR,
// or it would drop its own successors. A healthy leader drops sick followers at once, and keeps them out, as long as
// enough healthy members are left for acks=all.
//
// Suspension. A leader that may have been replaced sends clients elsewhere, though its role has not changed: its
// broker's session has lapsed and a member of the ISR has stopped fetching, or it has heard of a later epoch that a
// hanging disk keeps it from entering. It still serves followers, whose fetches may end the suspension.

// Fitness is what the brokers' reports say about one replica of the partition.
type Fitness struct {
	Leads   bool // it is able to lead
	Follows bool // it is able to copy from this broker
}

// HealthView is what a broker knows about the health of all brokers.
type HealthView struct {
	Broker      int32
	Diagnosis   *zklayout.Diagnosis
	Unreported  bool // its own disk has stalled, and its report of that is on its way
	SharedStall bool // see SharedStallDetector
}

// Fitness judges a broker's replica of a partition.
func (o HealthView) Fitness(broker int32, topic zklayout.ID, partition int32) Fitness {
	d := o.Diagnosis
	// If all disks stall, the followers' reports may arrive before the leader's. It must not drop them meanwhile.
	leads := d.Leads(broker, topic, partition) && (broker != o.Broker || !o.Unreported)
	inGrace := o.SharedStall && d.Disk(broker) == zklayout.DiskStalled && !d.Cut(broker, o.Broker)
	return Fitness{Leads: leads, Follows: inGrace || d.Follows(broker, o.Broker, topic, partition)}
}

// suspension is what decides whether a replica serves clients.
type suspension struct {
	lapsed   bool
	stalled  bool  // the replica's disk has stalled too
	lostAt   int   // the tick since which the session is unconfirmed
	foreseen int32 // the newest leader epoch that is known to have begun
	dropped  int32 // the newest version of the state that is known to lack this replica in its ISR; -1: none
	active   bool  // the replica leads, and refuses clients
	moved    bool  // active has changed since the last Ready
}

func (r *Replica) fitness(broker int32) Fitness {
	if r.cfg.Fitness == nil {
		return Fitness{Leads: true, Follows: true}
	}
	return r.cfg.Fitness(broker)
}

// handsOver reports whether this leader is sick, and a member of the ISR can take over.
func (r *Replica) handsOver() bool {
	return !r.fitness(r.cfg.Broker).Leads && slices.ContainsFunc(r.state.ISR, func(b int32) bool {
		return r.fitness(b).Leads && !slices.Contains(r.state.Suspect, b)
	})
}

// Excludes reports whether this leader keeps a sick follower out of the ISR, however well it has caught up.
func (r *Replica) Excludes(follower int32) bool {
	if r.fitness(follower).Follows || !r.fitness(r.cfg.Broker).Leads {
		return false
	}

	healthy := 0
	for _, b := range r.state.ISR {
		if r.fitness(b).Follows {
			healthy++
		}
	}
	return healthy >= r.cfg.MinInsync
}

// lagTicks returns for how long a member of the ISR may lag. If all lag, the leader itself may be at fault, and waits
// until the brokers have had time to find that out.
func (r *Replica) lagTicks() int {
	keepsUp := func(m member) bool {
		return slices.Contains(r.state.ISR, m.broker) && (m.end >= r.end || r.now-m.caughtUp <= r.cfg.LagTicks/2)
	}
	if r.cfg.LagTicks >= r.cfg.DiagnosisTicks || slices.ContainsFunc(r.members, keepsUp) {
		return r.cfg.LagTicks
	}
	return r.cfg.DiagnosisTicks
}

// Lapse records that the broker's session must have expired. It has been unconfirmed for ticks. stalled says that the
// replica's disk has stalled too: a healthy member of the ISR is then about to take over, whether it still fetches or
// not.
func (r *Replica) Lapse(ticks int, stalled bool) {
	r.suspension.lapsed, r.suspension.stalled, r.suspension.lostAt = true, stalled, r.now-ticks
	r.updateSuspension()
}

// Renew records that the broker is registered, in a session that the ensemble has confirmed.
func (r *Replica) Renew() {
	r.suspension.lapsed = false
	r.updateSuspension()
}

// Foresee shows the replica a state that the shell cannot apply yet, because the log is locked by a disk that hangs.
func (r *Replica) Foresee(s zklayout.PartitionState, version int32) {
	r.suspension.foreseen = max(r.suspension.foreseen, s.LeaderEpoch)
	if !slices.Contains(s.ISR, r.cfg.Broker) {
		r.suspension.dropped = max(r.suspension.dropped, version)
	}
	r.updateSuspension()
}

// Suspended reports whether the replica leads, but refuses clients.
func (r *Replica) Suspended() bool { return r.suspension.active }

// current reports whether the state in effect is the newest, as far as the replica can tell.
func (r *Replica) current() bool {
	return !r.suspension.lapsed && r.suspension.foreseen <= r.role.Epoch && r.suspension.dropped <= r.version
}

// updateSuspension suspends or resumes a leader. Only a member of the ISR can have replaced it, and that member would
// have stopped fetching.
func (r *Replica) updateSuspension() {
	s := &r.suspension
	active := false
	if r.role.Kind == Leader {
		replaced := s.foreseen > r.role.Epoch
		active = replaced || (s.lapsed && slices.ContainsFunc(r.members, r.stoppedFetching))
	}
	if active == s.active {
		return
	}
	s.active, s.moved = active, true
	if active {
		r.releaseAll(kerr.NotLeaderOrFollower)
	}
}

// Fetches returns the number of followers' fetches so far, for Confirmed.
func (r *Replica) Fetches() int64 { return r.fetches }

// Confirmed reports whether the replica leads, and every other member of the ISR has fetched from it since Fetches
// returned mark. Then no other leader had been elected at that time.
func (r *Replica) Confirmed(mark int64) bool {
	return r.role.Kind == Leader && !slices.ContainsFunc(r.members, func(m member) bool { return r.electable(m) && m.fetchNumber <= mark })
}

// electable reports whether a member is in the ISR, or may be by now.
func (r *Replica) electable(m member) bool {
	return slices.Contains(r.state.ISR, m.broker) || slices.Contains(r.isr.proposed, m.broker)
}

// stoppedFetching reports whether a member of the ISR has stopped fetching, or is about to.
func (r *Replica) stoppedFetching(m member) bool {
	silent := r.now-max(m.fetchedAt, r.suspension.lostAt) > r.cfg.FetchTicks
	if !r.electable(m) {
		return false
	}
	return silent || (r.suspension.stalled && r.fitness(m.broker).Leads)
}
