package mqsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
)

// reassign moves a partition to other brokers, and often changes or cancels that a moment later.
func (c *cluster) reassign(r *rand.Rand) bool {
	b := c.controller()
	if b == nil {
		return false
	}
	m := controller.Move{TopicPartition: controller.TopicPartition{Topic: topicName, Partition: c.partitionIDs[r.IntN(len(c.partitionIDs))]}}
	if sim.Chance(r, 0.75) {
		for _, i := range r.Perm(len(c.brokers))[:c.replicas] {
			m.Replicas = append(m.Replicas, c.brokers[i].id)
		}
	}
	b.ctl.Reassign(c.token(), m)
	b.drain()
	if sim.Chance(r, 0.6) && c.engine.Now() < faultPhase {
		c.engine.After(sim.Exp(r, 100*time.Millisecond), func() { c.reassign(r) })
	}
	return true
}

// release closes a replica that is no longer assigned, and deletes its log if a read behind a sync confirms that.
func (b *broker) release(n int32) {
	t := b.c.check.truth[n]
	if p := b.parts[n]; p != nil {
		b.c.engine.Mark("reassign.released")
		p.failed = true // what is under way must not touch the log
		p.replica.Fail()
		p.log.loseFrom(p.log.end())
		delete(b.parts, n)
		t.lastWatermark[b.id] = 0
	}
	if b.disk.logs[n] == nil {
		return
	}
	opened := b.opened
	b.readSynced(zklayout.TopicPath(topicName), func(node nodeView, ok bool) {
		now, err := zklayout.DecodeTopic(node.data)
		if !ok || err != nil || b.opened != opened || slices.Contains(now.Replicas[n], b.id) {
			return
		}
		b.c.engine.Mark("reassign.deleted")
		delete(b.disk.logs, n)
		delete(b.disk.hw, n)
		delete(b.disk.repairs, n)
		t.verifiedEnd[b.id], t.deletedBeforeEpoch[b.id] = 0, t.state.LeaderEpoch+1
		b.c.check.strongISR(n)
	})
}

// committedAssignment notes the replicas that a transaction assigns.
func (k *checker) committedAssignment(t txn) {
	for _, ch := range t.changes {
		if ch.path != zklayout.TopicPath(topicName) || ch.node == nil {
			continue
		}
		topic, err := zklayout.DecodeTopic(ch.node.data)
		if err != nil {
			k.failf("TypeOk: %v", err)
		}
		for n, replicas := range topic.Replicas {
			k.truth[n].replicas = replicas
		}
	}
}

// removed reports whether a broker is not assigned. A leader that has not seen the assignment yet can still let it into
// the ISR, where it does no harm: it cannot be elected, and the write that assigns it again takes it out.
func (t *truth) removed(b int32) bool { return !slices.Contains(t.replicas, b) }

// reassigned checks that a healed cluster has finished its reassignment of a partition.
func (k *checker) reassigned(n int32) error {
	replicas, isr := k.truth[n].replicas, k.truth[n].state.ISR
	if !slices.Equal(slices.Sorted(slices.Values(replicas)), slices.Sorted(slices.Values(isr))) {
		return fmt.Errorf("partition %d has replicas %v and ISR %v after the heal", n, replicas, isr)
	}
	return nil
}
