package mqsim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/clocksim"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// TestSim draws from all faults, and so seldom injects two within a state that lasts for milliseconds. The generators
// of this file make short histories of a few frequent faults, and aim further ones at such states. The checker is the
// same.

// aimedSeeds returns the seeds that each generator runs without the flag -seeds.
func aimedSeeds() string {
	if sim.Sampled() {
		return "1-30"
	}
	return "1-300"
}

// TestSimOfMoves reassigns partitions again and again, while brokers are slow to read the assignments.
func TestSimOfMoves(t *testing.T) {
	sim.Batch{
		Package: "./mq/internal/tests/mqsim", Name: "TestSimOfMoves", Seeds: aimedSeeds(), RequiredSeeds: 300,
		Required: []string{"aim.removed.in.isr", "reassign.deleted"},
		Run:      runMoves,
	}.Test(t)
}

func runMoves(e *sim.Engine) error {
	c := drawClusterOfAtLeast(e, 4)
	c.faultsEnd = 6 * time.Second
	c.lateAssignments = 0.6
	c.lateAssignmentDelay = 150 * time.Millisecond
	c.jobQueue = sim.Chance(e.Rand("queue"), 0.33)
	return c.runAimed(aim{"reassign", 400 * time.Millisecond}, []aim{
		{"kill.leader", 6 * time.Second},
		{"stop", 9 * time.Second},
		{"depose", 2 * time.Second},
		{"rebalance", 500 * time.Millisecond},
		{"zk.disconnect", 5 * time.Second},
	})
}

// TestSimOfRestores restores volumes in outages, after which the brokers often start too far apart to compare logs.
func TestSimOfRestores(t *testing.T) {
	sim.Batch{
		Package: "./mq/internal/tests/mqsim", Name: "TestSimOfRestores", Seeds: aimedSeeds(), RequiredSeeds: 300,
		Required: []string{"aim.overruled.electable", "isr.await", "limit.two.stale", "regained", "set.aside.committed", "isr.delete"},
		Run:      runRestores,
	}.Test(t)
}

// A restored replica and one with an uncommitted tail go on without the third, which has deleted that offset.
func TestTwoStaleReplicasGoOnWithoutALateThird(t *testing.T) {
	const seed = 18000000011849
	rep := sim.Batch{Run: runRestores}.Range(seed, seed)
	require.Empty(t, rep.Failed)
	require.Positive(t, rep.Marks["limit.two.stale"])
	require.Positive(t, rep.Marks["limit.two.stale.trims"])
}

func runRestores(e *sim.Engine) error {
	c := drawClusterWithBackups(e)
	c.faultsEnd = 12 * time.Second
	c.jobQueue = sim.Chance(e.Rand("queue"), 0.33)
	return c.runAimed(aim{"outage.restore", 4 * time.Second}, []aim{
		{"restore", 8 * time.Second},
		{"kill.leader", 3 * time.Second},
		{"rebalance", time.Second},
		{"disk.full", 6 * time.Second},
		{"net.partition", 6 * time.Second},
		{"zk.partition", 6 * time.Second},
		{"delete", 2 * time.Second},
	})
}

// TestSimOfRestoredQueues restores the volumes of a job queue. Its backups are often older than an accepted loss, and
// have deleted the offsets that were used again.
func TestSimOfRestoredQueues(t *testing.T) {
	sim.Batch{
		Package: "./mq/internal/tests/mqsim", Name: "TestSimOfRestoredQueues", Seeds: aimedSeeds(), RequiredSeeds: 300,
		Required: []string{"damage.loss", "elected.empty", "isr.yield", "leader.trims"},
		Run:      runRestoredQueues,
	}.Test(t)
}

func runRestoredQueues(e *sim.Engine) error {
	c := drawClusterWithBackups(e)
	c.faultsEnd = 14 * time.Second
	c.jobQueue = true
	return c.runAimed(aim{"outage.restore", 3 * time.Second}, []aim{
		{"restore", 3 * time.Second},
		{"stale.leader", 4 * time.Second},
		{"rebalance", time.Second},
	})
}

// drawClusterWithBackups makes a cluster that has recent backups, and whose comparisons of logs wait only briefly.
func drawClusterWithBackups(e *sim.Engine) *cluster {
	c := drawCluster(e)
	c.compareTicks = 3 + c.compareTicks%6
	c.relaxedFlush = false // or a crash would be evidence of a loss
	c.backUpLater(e.Rand("backups"))
	c.backUpLater(e.Rand("more backups"))
	return c
}

// aim names a fault, and gives it another mean time between two injections.
type aim struct {
	fault string
	mean  time.Duration
}

// runAimed runs one seed, with the main fault and with most of the others.
func (c *cluster) runAimed(main aim, others []aim) error {
	e := c.engine
	c.pace = 90 * time.Millisecond
	c.clocks = clocksim.New(e, len(c.brokers), c.net, c.check.failf)
	for _, b := range c.brokers {
		e.After(sim.Exp(c.rng, 20*time.Millisecond), b.start)
	}
	e.After(100*time.Millisecond, c.create)
	for _, k := range c.clients {
		e.After(300*time.Millisecond, k.run)
	}
	if c.jobQueue {
		c.finishJobsLater(e.Rand("jobs"))
	}
	c.aimAtBriefStates(e.Rand("brief states"))
	if err := c.runFor(time.Second); err != nil {
		return err
	}

	faults := []sim.Fault{c.aimedFault(main)}
	r := e.Rand("aims")
	for _, a := range others {
		if sim.Chance(r, 0.7) {
			faults = append(faults, c.aimedFault(a))
		}
	}
	nem := sim.NewNemesis(e, c.faultsEnd, 0, faults)
	if err := e.RunUntil(c.faultsEnd, c.check.error); err != nil {
		return err
	}
	e.Count("faults", uint64(nem.Effects()))

	c.endFaults()
	for e.Now() < c.faultsEnd+healPhase {
		if err := c.runFor(3 * time.Second); err != nil {
			return err
		}
		allServed := !slices.ContainsFunc(c.clients, func(k *client) bool { return k.done == 0 }) // a queue's may be idle
		if allServed && c.allUp() && !slices.ContainsFunc(c.check.truth, (*truth).isHealing) {
			break
		}
	}
	return c.finish()
}

// isHealing reports whether a partition still lacks a leader that serves or a member of its ISR, or is still moving.
func (t *truth) isHealing() bool {
	s := t.state
	return s.Leader < 0 || s.Pending != "" || len(t.removing) > 0 || countAmong(t.replicas, s.ISR) < len(t.replicas)
}

// aimedFault returns a fault that the nemesis never pauses.
func (c *cluster) aimedFault(a aim) sim.Fault {
	all := slices.Concat(c.faults(), c.damageFaults(), c.queueFaults(), c.sicknessFaults(), []sim.Fault{
		{Name: "kill.leader", Do: c.killLeader},
		{Name: "delete", Do: func(r *rand.Rand) bool { return c.deleteRecords(c.pickPartition(r)) }},
	})
	f := all[slices.IndexFunc(all, func(f sim.Fault) bool { return f.Name == a.fault })]
	f.Mean = a.mean
	f.Always = true
	return f
}

func (c *cluster) pickPartition(r *rand.Rand) int32 {
	return c.partitionIDs[r.IntN(len(c.partitionIDs))]
}

// runningLeader returns the broker that a partition's state names as the leader, or nil if there is none or it is down.
func (c *cluster) runningLeader(n int32) *broker {
	s, ok := c.state(n)
	if !ok || s.Leader < 0 || !c.broker(s.Leader).up {
		return nil
	}
	return c.broker(s.Leader)
}

func (c *cluster) killLeader(r *rand.Rand) bool {
	b := c.runningLeader(c.pickPartition(r))
	if b == nil {
		return false
	}
	b.crash(false)
	c.restartLater(b, r, 700*time.Millisecond)
	return true
}

// aimAtBriefStates looks at each new state of a partition. It often ends the leadership if the next leader could be
// a replica that a move has removed, or one that was overruled after a restore.
func (c *cluster) aimAtBriefStates(r *rand.Rand) {
	c.zk.onCommit = func(write txn) {
		c.check.committedTxn(write)
		for _, ch := range write.changes {
			if ref := zklayout.ParsePath(ch.path); ref.Kind == zklayout.KindState {
				c.aimAtLeader(ref.Partition, r)
			}
		}
	}
}

func (c *cluster) aimAtLeader(n int32, r *rand.Rand) {
	t, leader := c.check.truth[n], c.runningLeader(n)
	if leader == nil {
		return
	}
	s := t.state

	if slices.ContainsFunc(s.ISR, t.removed) && sim.Chance(r, 0.5) {
		c.engine.Mark("aim.removed.in.isr")
		leader.duringFaults(0, func() { c.replaceLeaderAndController(leader, n, r) })
	}

	wasRestored := t.anyMayLack() || len(t.givenUp) > 0
	if wasRestored && countAmong(s.Overruled, s.Complete()) > 0 && sim.Chance(r, 0.5) {
		c.engine.Mark("aim.overruled.electable")
		leader.duringFaults(sim.Exp(r, 200*time.Millisecond), func() {
			c.stopOrCutOff(leader, r)
			c.restartLater(c.broker(s.Overruled[r.IntN(len(s.Overruled))]), r, 50*time.Millisecond)
		})
	}
}

// duringFaults is like after, but does nothing once the time of faults is over.
func (b *broker) duringFaults(d time.Duration, fault func()) {
	b.after(d, func() {
		if b.c.hasFaults() {
			fault()
		}
	})
}

// replaceLeaderAndController deposes the controller. The leader's broker stops, or else its log fails first.
func (c *cluster) replaceLeaderAndController(leader *broker, n int32, r *rand.Rand) {
	c.zk.commit([]zklayout.Op{zklayout.Delete(zklayout.ControllerPath, zklayout.AnyVersion)}, 0)
	p := leader.parts[n]
	if p == nil || sim.Chance(r, 0.8) {
		leader.stop()
		c.restartLater(leader, r, 300*time.Millisecond)
		return
	}

	p.failed = true
	p.replica.Fail()
	leader.drain()
	leader.after(200*time.Millisecond, func() {
		leader.crash(false)
		leader.start()
	})
}

// stopOrCutOff takes a broker away for a while. One that is cut off loses its session, but its logs stay verified.
func (c *cluster) stopOrCutOff(b *broker, r *rand.Rand) {
	away := sim.Exp(r, time.Second)
	if b.conn == nil || sim.Chance(r, 0.5) {
		b.stop()
		c.restartLater(b, r, away)
		return
	}

	away += c.sessionTimeout
	b.zkUnreachableUntil = c.engine.Now() + away
	b.conn.sever()
	c.net.Isolate(b.node())
	c.engine.After(away, c.net.Heal)
}
