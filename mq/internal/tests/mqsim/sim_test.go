package mqsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/clocksim"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

const (
	faultPhase = 60 * time.Second
	healPhase  = 20 * time.Second
)

// TestSim runs seeds: brokers under faults for a minute, then healed; see package sim for the flag -seeds.
func TestSim(t *testing.T) {
	seeds := "1-40"
	if sim.Sampled() {
		seeds = "1-10"
	}
	sim.Batch{
		Package: "./mq/internal/tests/mqsim", Name: "TestSim", Seeds: seeds, RequiredSeeds: 40,
		Required: []string{
			"state.election", "state.offline", "state.isr.grew", "state.isr.alone", "state.suspect", "isr.shrink", "isr.expand", "isr.settle",
			"state.eligible", "state.eligible.elected", "isr.alone", "wipe.last.member",
			"isr.expand.unknown", "isr.expand.refused", "truncate", "crash.lost.tail", "lost.committed", "rejoin.left.isr", "zk.expired",
			"zk.reconnect", "zk.write.late", "zk.write.unknown.took.effect", "scan.deletion", "register.waits.for.former", "human.loss",
			"reset", "slow.write", "isr.resign", "failed.leader", "trim", "compacted", "erased", "missed.tombstone", "reassign.deleted",
			"elected.empty", "unclean.best.away", "fetch.unknown.epoch",
			"rot.leader", "rot.follower", "repair.waits", "repair.set.aside", "repair.verified",
			"damage.lost.committed", "damage.evidence", "isr.yield", "isr.overrule", "isr.confirm", "isr.inherit",
			"suspended.stalled=true", "suspended.stalled=false", "clock.ahead", "clock.behind",
			"suspect.alive=true.controller=true", "suspect.alive=true.controller=false", "suspect.alive=false.controller=true", "suspect.alive=false.controller=false",
		},
		Run: run,
	}.Test(t)
}

// TestSeedsThatFailed runs the seeds outside the fixed ranges on which the checker once failed a correct history. A
// change of the generator makes them void, so a fault of the product becomes a script or a mutant instead.
func TestSeedsThatFailed(t *testing.T) {
	for seed, what := range map[uint64]string{
		17989615810110: "the best replica is still starting when an unclean election ends",
		17989700280739: "the only member of the ISR is deposed during an append",
		17990418430306: "a restored backup has deleted records that an accepted loss gave up",
		5001608:        "records that were deleted and then given up are committed again",
		5002169:        "an overruled tail of a later epoch displaces the records that an unclean election brought back",
		5004797:        "an overruled replica is moved away and back while its broker is down",
		5005707:        "a stale scan shows the registration of a suspected broker again",
		5006035:        "the best replica cannot reach the leader during an unclean election",
		6002233:        "the best replica is cut off and then paused during an unclean election",
		6005830:        "the best log has failed before an unclean election",
		6007029:        "a restored backup has a high watermark from before an accepted loss",
		7004671:        "the best replica's broker has lost its session when an unclean election ends",
	} {
		require.Empty(t, sim.Batch{Run: run}.Range(seed, seed).Failed, what)
	}
}

// run is one seed.
func run(e *sim.Engine) error {
	c := drawCluster(e)
	c.clocks = clocksim.New(e, len(c.brokers), c.net, c.check.failf)
	for _, b := range c.brokers {
		e.After(sim.Exp(c.rng, 200*time.Millisecond), b.start)
	}
	e.After(300*time.Millisecond, c.create)
	for _, k := range c.clients {
		e.After(time.Second, k.run)
	}
	c.compactLater(e.Rand("compaction"))
	if r := e.Rand("queue"); sim.Chance(r, 0.33) {
		c.jobQueue = true
		c.finishJobsLater(r)
	}
	faults := c.faults()
	if c.jobQueue {
		faults = append(faults, c.queueFaults()...)
	}
	if r := e.Rand("damage"); sim.Chance(r, 0.5) { // not in all seeds: outages use up the number of faults
		c.backUpLater(r)
		faults = append(faults, c.damageFaults()...)
	} else if sim.Chance(r, 0.5) {
		c.scheduleCorruption(r)
	}
	if sim.Chance(e.Rand("sickness"), 0.5) {
		faults = append(faults, c.sicknessFaults()...)
	}
	nem := sim.NewNemesis(e, faultPhase, 30, faults)
	if err := e.RunUntil(faultPhase, c.check.error); err != nil {
		return err
	}
	nem.Stop()
	c.endFaults()
	if err := e.RunUntil(faultPhase+healPhase, c.check.error); err != nil {
		return err
	}
	if err := c.drillSickness(e.Rand("sickness drill")); err != nil {
		return err
	}
	if err := c.drillFailover(e.Rand("drill")); err != nil {
		return err
	}
	e.Count("faults", uint64(nem.Effects()))
	return c.finish()
}

// finish stops the clients of a healed cluster, lets them read to the end, and makes the final checks.
func (c *cluster) finish() error {
	for _, k := range c.clients {
		k.stop = true
	}
	if err := c.runFor(5 * time.Second); err != nil {
		return err
	}
	for _, k := range c.clients {
		for i := range 8 {
			c.engine.After(time.Duration(i)*100*time.Millisecond, k.read)
		}
		c.engine.Count("ops", uint64(k.sent))
		c.engine.Count("acked", uint64(k.done))
		if k.done == 0 {
			return fmt.Errorf("nothing was acknowledged of %d", k.sent)
		}
	}
	if err := c.runFor(time.Second); err != nil {
		return err
	}
	return c.check.final()
}

// endFaults ends all faults and starts every broker.
func (c *cluster) endFaults() {
	c.net.Calm()
	c.endSickness()
	c.zk.breakRate = 0
	c.zk.lag, c.slowWrites = min(c.zk.lag, 5*time.Millisecond), 0
	for _, b := range c.brokers {
		b.zkUnreachableUntil = 0
		if b.up && slices.ContainsFunc(c.partitionIDs, func(n int32) bool { return b.parts[n] != nil && b.parts[n].failed }) {
			b.crash(false)
		}
		if !b.up {
			c.engine.After(sim.Exp(c.rng, 300*time.Millisecond), func() {
				if !b.up {
					b.start()
				}
			})
		}
	}
	c.engine.After(8*time.Second, c.electUnclean)
}

// electUnclean plays an operator, who requests an unclean election for each partition that has no trusted leader.
func (c *cluster) electUnclean() {
	for _, n := range c.partitionIDs {
		s, ok := c.state(n)
		if b := c.controller(); ok && (s.Leader < 0 || s.Pending == zklayout.PendingRecords) && b != nil {
			if s.Leader < 0 && slices.ContainsFunc(s.Eligible, func(m int32) bool { return !c.check.truth[n].removed(m) }) {
				c.check.failf("R33: partition %d needs an operator, although %v are eligible", n, s.Eligible)
			}
			c.engine.Mark("human.unclean.election")
			c.check.truth[n].uncleanRequested = true
			b.ctl.ElectLeader(c.token(), topicName, n, controller.Unclean)
			b.drain()
		}
	}
}

func isUp(b *broker) bool { return b.up }

// restartLater starts a broker again after a while.
func (c *cluster) restartLater(b *broker, r *rand.Rand, mean time.Duration) {
	c.engine.After(sim.Exp(r, mean), func() {
		if !b.up {
			b.start()
		}
	})
}

// mayWipe reports whether the fault model allows to lose a broker's disk: each partition has another member of its ISR,
// or an eligible replica, that holds all.
func (c *cluster) mayWipe(b *broker) bool {
	for _, n := range c.partitionIDs {
		t := c.check.truth[n]
		if t.hasState && !slices.ContainsFunc(t.state.Complete(), func(m int32) bool { return m != b.id && !t.lostData[m] && !t.mayLack(m) && !t.removed(m) }) {
			return false
		}
	}
	return true
}

func (c *cluster) faults() []sim.Fault {
	down := func(name string, mean, away time.Duration, how func(b *broker) bool) sim.Fault {
		return sim.Fault{Name: name, Mean: mean, Do: func(r *rand.Rand) bool {
			b := c.pick(r, isUp)
			if b == nil || !how(b) {
				return false
			}
			if away == 0 {
				b.start()
			} else {
				c.restartLater(b, r, away)
			}
			return true
		}}
	}
	kill := func(b *broker) bool { b.crash(false); return true }
	power := func(b *broker) bool { b.crash(true); return true }
	wipe := func(b *broker) bool {
		if !c.mayWipe(b) {
			return false
		}
		b.crash(true)
		b.wipe()
		return true
	}
	return []sim.Fault{
		down("kill", 6*time.Second, 2*time.Second, kill),
		down("power", 6*time.Second, 2*time.Second, power),
		down("power.bounce", 8*time.Second, 0, power),
		down("wipe", 9*time.Second, 2*time.Second, wipe),
		down("wipe.bounce", 9*time.Second, 0, wipe),
		{Name: "wipe.last", Mean: 500 * time.Millisecond, Do: c.wipeLastMember},
		down("stop", 9*time.Second, time.Second, c.stop),
		c.portFault("port.refuses", controller.DialRefused),
		c.portFault("port.silent", controller.DialFailed),
		{Name: "disk.fail", Mean: 12 * time.Second, Do: c.failDisk},
		{Name: "storm", Mean: 20 * time.Second, Do: c.powerOffAll},
		{Name: "zk.disconnect", Mean: 2 * time.Second, Do: func(r *rand.Rand) bool { return c.disconnectZookeeper(r, 0) }},
		{Name: "zk.partition", Mean: 6 * time.Second, Do: func(r *rand.Rand) bool { return c.disconnectZookeeper(r, 1500*time.Millisecond) }},
		{Name: "net.partition", Mean: 6 * time.Second, Do: c.partitionNetwork},
		{Name: "pause", Mean: 6 * time.Second, Do: c.pause},
		{Name: "rebalance", Mean: 5 * time.Second, Do: c.rebalance, Always: true},
		{Name: "depose", Mean: 8 * time.Second, Do: func(*rand.Rand) bool {
			return c.zk.commit([]zklayout.Op{zklayout.Delete(zklayout.ControllerPath, zklayout.AnyVersion)}, 0)
		}},
		{Name: "reassign", Mean: 3 * time.Second, Do: c.reassign},
		{Name: "retention", Mean: 5 * time.Second, Do: c.retain},
	}
}

// wipeLastMember empties the disk of a broker that is alone in an ISR, where eligible replicas can take its place. That
// state is brief, so the other wipes seldom meet it.
func (c *cluster) wipeLastMember(r *rand.Rand) bool {
	b := c.pick(r, func(b *broker) bool {
		alone := slices.ContainsFunc(c.check.truth, func(t *truth) bool { return slices.Equal(t.state.ISR, []int32{b.id}) })
		return isUp(b) && alone && c.mayWipe(b)
	})
	if b == nil {
		return false
	}
	c.engine.Mark("wipe.last.member")
	b.crash(true)
	b.wipe()
	c.restartLater(b, r, 2*time.Second)
	return true
}

// stop ends a broker the way an operator does.
func (c *cluster) stop(b *broker) bool {
	if ctl := c.controller(); ctl != nil && b.registered {
		ctl.ctl.ShutDown(c.token(), b.id, b.incarnation)
		ctl.drain()
		for _, p := range b.parts {
			p.replica.Retire()
		}
	}
	life := b.generation
	c.engine.After(300*time.Millisecond, func() {
		if b.generation == life {
			b.stop()
			c.restartLater(b, c.rng, time.Second)
		}
	})
	return true
}

// failDisk lets a partition's log fail: nothing is written to it until the broker starts again.
func (c *cluster) failDisk(r *rand.Rand) bool {
	b := c.pick(r, func(b *broker) bool { return b.up && len(b.parts) > 0 })
	if b == nil {
		return false
	}
	for _, n := range c.partitionIDs {
		if p := b.parts[n]; p != nil && p.replica.Role().Kind != replicastate.Failed {
			c.engine.Mark("failed." + p.replica.Role().Kind.String())
			p.failed = true
			p.replica.Fail()
			b.drain()
			break
		}
	}
	life := b.generation
	c.engine.After(sim.Exp(r, 3*time.Second), func() {
		if b.generation == life {
			b.crash(false)
			b.start()
		}
	})
	return true
}

// powerOffAll takes the power from every broker.
func (c *cluster) powerOffAll(r *rand.Rand) bool {
	for _, b := range c.brokers {
		if b.up {
			b.crash(true)
			c.restartLater(b, r, time.Second)
		}
	}
	return true
}

func (c *cluster) disconnectZookeeper(r *rand.Rand, mean time.Duration) bool {
	b := c.pick(r, func(b *broker) bool { return b.up && b.conn != nil })
	if b == nil {
		return false
	}
	b.zkUnreachableUntil = c.engine.Now() + sim.Exp(r, mean)
	b.conn.sever()
	return true
}

func (c *cluster) partitionNetwork(r *rand.Rand) bool {
	if a, b := r.IntN(len(c.brokers)), r.IntN(len(c.brokers)); a == b || sim.Chance(r, 0.3) {
		c.net.Isolate(a)
	} else {
		c.net.CutOneWay(a, b)
	}
	c.engine.After(sim.Exp(r, 1500*time.Millisecond), c.net.Heal)
	return true
}

func (c *cluster) pause(r *rand.Rand) bool {
	b := c.pick(r, isUp)
	if b == nil {
		return false
	}
	c.net.Pause(b.node(), c.engine.Now()+sim.Exp(r, time.Second))
	return true
}

func (c *cluster) rebalance(*rand.Rand) bool {
	b := c.controller()
	if b == nil {
		return false
	}
	b.ctl.Rebalance(0)
	b.drain()
	return true
}

// retain moves a leader's log start up, at most to its high watermark.
func (c *cluster) retain(r *rand.Rand) bool {
	for _, n := range c.partitionIDs {
		s, ok := c.state(n)
		if !ok || s.Leader < 0 {
			continue
		}
		p := c.broker(s.Leader).parts[n]
		if p == nil || !c.broker(s.Leader).up {
			continue
		}
		if hw, known := p.replica.HighWatermark(); known && hw > p.log.start && p.log.synced >= hw {
			c.broker(s.Leader).trim(p, p.log.start+1+r.Int64N(hw-p.log.start))
			return true
		}
	}
	return false
}
