package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A broker is sick if it is registered but cannot serve: its disk hangs, fails or is full, or its links to other
// brokers are cut. Brokers report such faults in ZooKeeper, and each derives the same Diagnosis from all reports (R18).
// Invariant: a sick leader does not drop the followers that could replace it.
//
//  1. HealthView.Fitness turns the diagnosis into what each replica of the partition can still do.
//  2. A sick leader leaves its ISR as it is, until the controller has elected a healthy member
//     (awaitsHealthySuccessor).
//  3. A healthy leader drops sick followers at once and keeps them out, as long as min.insync.replicas healthy members
//     are left (Excludes).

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
	SharedStall bool // its own disk was slow too, so the others' stalls may have a common cause
}

// Fitness judges a broker's replica of a partition, from the point of view of its leader, o.Broker.
//
// It follows the Diagnosis, with two exceptions. Both keep the ISR whole when all disks stall together, as on shared
// storage, where dropping followers would not help:
//
//   - The followers' reports may arrive before the leader's own. So a leader whose stall is Unreported counts as sick
//     already, and drops nobody.
//   - The leader's disk may recover first. So during a SharedStall a follower with a stalled disk still counts as able
//     to follow, unless its link to the leader is cut as well.
func (o HealthView) Fitness(broker int32, topic zklayout.ID, partition int32) Fitness {
	d := o.Diagnosis
	ownStallUnreported := broker == o.Broker && o.Unreported
	leads := d.Leads(broker, topic, partition) && !ownStallUnreported
	stallExcused := o.SharedStall && d.Disk(broker) == zklayout.DiskStalled && !d.Cut(broker, o.Broker)
	return Fitness{Leads: leads, Follows: stallExcused || d.Follows(broker, o.Broker, topic, partition)}
}

func (r *Replica) fitness(broker int32) Fitness {
	if r.cfg.Fitness == nil {
		return Fitness{Leads: true, Follows: true}
	}
	return r.cfg.Fitness(broker)
}

// awaitsHealthySuccessor reports whether this leader is sick, and a member of the ISR can take over. An Untrusted
// member cannot: it may have lost records, so the controller does not elect it.
func (r *Replica) awaitsHealthySuccessor() bool {
	return !r.fitness(r.cfg.Broker).Leads && slices.ContainsFunc(r.state.ISR, func(b int32) bool {
		return r.fitness(b).Leads && !slices.Contains(r.state.Untrusted, b)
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

// HeldUpBy reports whether faulty followers that are behind this leader leave fewer than min.insync.replicas replicas.
func (r *Replica) HeldUpBy(faulty func(follower int32) bool) bool {
	stuck := 0
	for _, m := range r.members {
		if faulty(m.broker) && m.end < r.end {
			stuck++
		}
	}
	return stuck > 0 && len(r.cfg.Replicas)-stuck < r.cfg.MinInsync
}

// lagTicks returns for how long a follower may lag before the leader drops it from the ISR.
//
// That is LagTicks (replica.lag.time.max) while some follower in the ISR keeps up: it has the whole log, or was caught
// up within half that time. If none does, the fault may be the leader's, which would then drop all its possible
// successors. So it waits for at least DiagnosisTicks, the time that the brokers' reports need to show a fault.
func (r *Replica) lagTicks() int {
	keepsUp := func(m member) bool {
		return slices.Contains(r.state.ISR, m.broker) && (m.end >= r.end || r.now-m.caughtUpAt <= r.cfg.LagTicks/2)
	}
	if r.cfg.LagTicks >= r.cfg.DiagnosisTicks || slices.ContainsFunc(r.members, keepsUp) {
		return r.cfg.LagTicks
	}
	return r.cfg.DiagnosisTicks
}
