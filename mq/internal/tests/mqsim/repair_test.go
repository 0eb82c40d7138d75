package mqsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

// The fault of this file makes a broker find a replica damaged, on any number of brokers at once. The model has
// the steps of the repair, and no damaged bytes: package cluster tests what is read from those.

// repairStage is what a disk says about a replica's repair.
type repairStage struct {
	damaged bool // the mark of known damage
	copying bool // the damaged files are set aside
	// since is the broker's incarnation when it set them aside.
	since int64
}

// scheduleCorruption damages a replica now and then, while there are faults.
func (c *cluster) scheduleCorruption(r *rand.Rand) {
	c.engine.After(sim.Exp(r, 3*time.Second), func() {
		if !c.hasFaults() {
			return
		}
		n := c.partitionIDs[r.IntN(len(c.partitionIDs))]
		for range 1 + r.IntN(3) {
			if b := c.pick(r, func(b *broker) bool { return b.up && b.parts[n] != nil }); b != nil {
				c.engine.Mark("rot." + b.parts[n].replica.Role().Kind.String())
				b.disk.repairs[n] = repairStage{damaged: true}
				b.parts[n].replica.SetDamaged(true)
			}
		}
		c.scheduleCorruption(r)
	})
}

// repair takes the next step of a replica's repair.
func (b *broker) repair(p *partition) {
	stage, s := b.disk.repairs[p.n], stateOf(p)
	if p.updatingState || !b.registered || b.diskFault != "" || (stage == (repairStage{}) && !slices.Contains(s.Damaged, b.id)) {
		return
	}
	if stage.copying && !p.failed && p.replica.Verified() {
		b.c.engine.Mark("repair.verified")
		delete(b.disk.repairs, p.n)
		return
	}
	granted, rival := false, int32(0)
	b.updateState(p, func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
		switch stage := b.disk.repairs[p.n]; {
		case stage == repairStage{}:
			return replicastate.EndRepair(s, b.id)
		case stage.copying && slices.Contains(s.ISR, b.id):
			return s, false
		}
		next, changed := replicastate.ListDamaged(s, b.id)
		if !changed && b.disk.repairs[p.n].damaged {
			next, granted = replicastate.BeginRepair(s, b.id, b.repairers(p.n))
			rival = b.otherRepairingBroker(p.n, s)
			if granted && (s.Leader == zklayout.NoLeader || s.Leader == b.id) {
				b.c.check.failf("R19: partition %d: broker %d begins a repair without another leader: %+v", p.n, b.id, s)
			}
		}
		return next, changed || granted
	}, func() {
		if _, still := replicastate.BeginRepair(stateOf(p), b.id, b.repairers(p.n)); granted && still {
			b.setAside(p, rival)
		}
	})
}

// repairers returns the test for the brokers that count in a partition's queue, by this broker's image.
func (b *broker) repairers(n int32) func(int32) bool {
	t, _ := zklayout.DecodeTopic(b.image[zklayout.TopicPath(topicName)].data)
	return func(id int32) bool {
		_, live := b.image[zklayout.BrokerPath(id)]
		return live && slices.Contains(t.Replicas[n], id)
	}
}

// otherRepairingBroker returns another broker that has been copying the partition undisturbed, as this one knows; 0 if
// there is none.
func (b *broker) otherRepairingBroker(n int32, s zklayout.PartitionState) int32 {
	for _, o := range b.c.brokers {
		stage := o.disk.repairs[n]
		if o != b && stage.copying && o.registered && o.incarnation == stage.since && b.repairers(n)(o.id) && !slices.Contains(s.ISR, o.id) {
			b.c.engine.Mark("repair.waits")
			return o.id
		}
	}
	return 0
}

// updateState changes a partition's state by a conditional write, and calls done if the state is then as fn wants it.
func (b *broker) updateState(p *partition, fn func(zklayout.PartitionState) (zklayout.PartitionState, bool), done func()) {
	p.updatingState = true
	b.readSynced(zklayout.StatePath(topicName, p.n), func(node nodeView, ok bool) {
		s, err := zklayout.DecodeState(node.data)
		p.updatingState = false
		if !ok || err != nil || b.parts[p.n] != p {
			return
		}
		next, changed := fn(s)
		if !changed {
			done()
			return
		}
		p.updatingState = true
		b.multi(replicastate.StateOps(topicName, b.topicID, p.n, next, node.version, nil), func(o zklayout.Outcome) {
			p.updatingState = false
			if o == zklayout.Committed && b.parts[p.n] == p {
				done()
			}
		})
	})
}

// setAside replaces a damaged replica by an empty one. The checker goes on demanding that every member of the ISR has
// all committed records.
func (b *broker) setAside(p *partition, rival int32) {
	k, t := b.c.check, b.c.check.truth[p.n]
	b.c.engine.Mark("repair.set.aside")
	b.c.engine.Tracef("broker %d partition %d sets its log aside at %d", b.id, p.n, p.log.end())
	if rival != 0 {
		k.failf("R19: partition %d: broker %d begins a repair while broker %d is being repaired", p.n, b.id, rival)
	}
	b.disk.hw[p.n] = p.replica.Checkpoint()
	p.failed = true // what is under way must not touch the log
	p.replica.Fail()
	delete(b.parts, p.n)
	b.disk.logs[p.n], b.disk.repairs[p.n] = &modelLog{}, repairStage{copying: true, since: b.incarnation}
	t.lastWatermark[b.id], t.verifiedEnd[b.id], t.deletedBeforeEpoch[b.id], t.everLostTail = 0, 0, t.state.LeaderEpoch+1, true
	b.openReplicas(b.image[zklayout.TopicPath(topicName)])
	k.strongISR(p.n)
}

// admitted checks a broker that a leader has let into the ISR.
func (k *checker) admitted(b, n int32, old, s zklayout.PartitionState) {
	if s.LeaderEpoch == old.LeaderEpoch && k.c.broker(b).disk.repairs[n].copying {
		k.failf("R19: partition %d: broker %d joins the ISR before its new copy is verified", n, b)
	}
}

// repaired checks that a healed cluster has no damaged replica.
func (k *checker) repaired(n int32) error {
	t := k.truth[n]
	for _, b := range t.replicas {
		if stage := k.c.broker(b).disk.repairs[n]; stage != (repairStage{}) || slices.Contains(t.state.Damaged, b) {
			return fmt.Errorf("R19: partition %d: broker %d is not repaired after the heal: %+v, %+v", n, b, stage, t.state)
		}
	}
	return nil
}
