package mqsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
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
	m := controller.Move{Topic: topicName, Partition: c.partitionIDs[r.IntN(len(c.partitionIDs))]}
	if sim.Chance(r, 0.75) {
		for _, i := range r.Perm(len(c.brokers))[:c.replicas] {
			m.Replicas = append(m.Replicas, c.brokers[i].id)
		}
	}
	b.ctl.Reassign(c.token(), m)
	b.drain()
	if sim.Chance(r, 0.6) && c.hasFaults() {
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
			k.keepsSecondCopy(t, int32(n), replicas)
			k.truth[n].replicas = replicas
			k.truth[n].removing = topic.Removing[int32(n)]
		}
	}
}

// keepsSecondCopy checks R37 for a transaction that assigns replicas to partition n. The truth is still that before the
// transaction.
func (k *checker) keepsSecondCopy(write txn, n int32, replicas []int32) {
	t := k.truth[n]
	// Changing or cancelling a move keeps all of its original replicas.
	endsMove := len(t.removing) > 0 && countAmong(t.removing, replicas) == 0
	if !endsMove || len(replicas) < 3 {
		return
	}

	i := slices.IndexFunc(write.changes, func(ch change) bool { return ch.path == zklayout.StatePath(topicName, n) })
	if i < 0 {
		k.failf("partition %d: a move ends without a new state", n)
		return
	}
	next, _ := zklayout.DecodeState(write.changes[i].node.data) // committedTxn reports the error
	if countAmong(t.state.Complete(), t.replicas) > 1 && countAmong(next.Complete(), replicas) < 2 {
		k.failf("R37: partition %d: the move to %v leaves %v of the complete copies %v", n, replicas, next.Complete(), t.state.Complete())
	}
}

// countAmong returns how many of the brokers are among the replicas.
func countAmong(brokers, replicas []int32) (count int) {
	for _, b := range brokers {
		if slices.Contains(replicas, b) {
			count++
		}
	}
	return count
}

// removed reports whether a broker is not assigned. A leader that has not seen the assignment yet can still let it into
// the ISR. It must not be elected, and the write that assigns it again takes it out.
func (t *truth) removed(b int32) bool { return !slices.Contains(t.replicas, b) }

// reassigned checks that a healed cluster has finished its reassignment of a partition.
func (k *checker) reassigned(n int32) error {
	replicas, isr := k.truth[n].replicas, k.truth[n].state.ISR
	if !slices.Equal(slices.Sorted(slices.Values(replicas)), slices.Sorted(slices.Values(isr))) {
		return fmt.Errorf("partition %d has replicas %v and ISR %v after the heal", n, replicas, isr)
	}
	return nil
}

// A move waits for a broker that is down, and the other old replicas stop too. The replica that the move removes stops
// last, so it is the eligible one. Random faults seldom come in that order.
func TestMoveBesideAnOutage(t *testing.T) {
	sim.Batch{
		Package: "./mq/internal/tests/mqsim", Name: "TestMoveBesideAnOutage", Seeds: "1-8",
		RequiredSeeds: 8, Required: []string{"reassign.removes.eligible"},
		Run: func(e *sim.Engine) error {
			c := startCalm(e)
			err := c.runFor(10 * time.Second)
			if err == nil && len(c.brokers) > c.replicas {
				err = c.drillMoveBesideAnOutage()
			}
			e.Count("ops", uint64(c.clients[0].sent))
			e.Count("faults", 1)
			return err
		},
	}.Test(t)
}

func (c *cluster) drillMoveBesideAnOutage() error {
	t := c.check.truth[0]
	old := t.replicas
	added := c.pick(c.rng, func(b *broker) bool { return t.removed(b.id) })
	move := func() {
		b := c.controller()
		b.ctl.Reassign(c.token(), controller.Move{Topic: topicName, Replicas: []int32{old[0], old[1], added.id}})
		b.drain()
	}
	for _, step := range []func(){c.broker(old[0]).stop, move, c.broker(old[1]).stop, c.broker(old[2]).stop} {
		step()
		if err := c.runFor(5 * time.Second); err != nil {
			return err
		}
	}
	if countAmong(t.state.Eligible, t.removing) > 0 {
		c.engine.Mark("reassign.removes.eligible")
	}

	c.endFaults()
	if err := c.runFor(healPhase); err != nil {
		return err
	}
	if !t.removed(old[2]) {
		return fmt.Errorf("the move has not ended after the heal: the replicas are %v", t.replicas)
	}
	return c.check.reassigned(0)
}
