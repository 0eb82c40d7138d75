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
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file simulates brokers that run but cannot serve, because a disk hangs or is full, or a route is broken. A drill
// is a scripted scenario: it gives a healthy cluster one such fault, and checks what the other brokers do.

// The model's times, in ticks: until a broker notices a fault, until all have acted on it, and between two fetches.
const (
	noticeTicks    = 10
	diagnosisTicks = 25
	fetchTicks     = 10
)

// watchdog is the part of a simulated broker that finds out whether it can serve.
type watchdog struct {
	ticks             int
	faultTicks        int  // ticks of the disk's fault
	sluggish          bool // the disk is always slow, though it works
	sharedStalls      replicastate.SharedStallDetector
	toleratesStalls   bool
	damper            replicastate.Damper
	reported          zklayout.DiskFault
	silentTicks       map[int32]int // ticks for which each other broker has not responded
	disconnectedTicks int           // ticks without a registration and a connection to ZooKeeper
	diagnosis         zklayout.Diagnosis
	blockedWrites     []func() // writes that wait for a disk that hangs

	resignations int
}

// diagnose follows a change of a report or a registration.
func (b *broker) diagnose() {
	reports, live := map[int32]zklayout.Report{}, map[int32]int64{}
	for _, o := range b.c.brokers {
		if n, ok := b.image[zklayout.ReportPath(o.id)]; ok {
			reports[o.id], _ = zklayout.DecodeReport(n.data)
		}
		if n, ok := b.image[zklayout.BrokerPath(o.id)]; ok {
			reg, _ := zklayout.DecodeBroker(n.data)
			live[o.id] = reg.Incarnation
		}
	}
	b.diagnosis = zklayout.Diagnose(reports, live)
}

func (b *broker) fitness(n int32) func(int32) replicastate.Fitness {
	return func(id int32) replicastate.Fitness {
		unreported := b.reported == zklayout.DiskStalled && b.diagnosis.Disk(b.id) == ""
		return replicastate.HealthView{Broker: b.id, Diagnosis: &b.diagnosis, Unreported: unreported, SharedStall: b.toleratesStalls}.Fitness(id, b.topicID, n)
	}
}

// tickWatchdog is a tick of the watchdog.
func (b *broker) tickWatchdog() {
	b.ticks++
	b.faultTicks++
	if b.diskFault == "" {
		b.faultTicks = 0
	}
	switch sick := b.damper.Observe(b.ticks, b.faultTicks > noticeTicks || b.diskFault == zklayout.DiskFull); {
	case !sick:
		b.reported = ""
	case b.reported == "":
		b.reported = b.diskFault
		b.resignations++
	}
	slow := b.sluggish || (b.diskFault == zklayout.DiskStalled && b.faultTicks > noticeTicks/2)
	others := slices.ContainsFunc(b.c.brokers, func(o *broker) bool { return o != b && b.diagnosis.Disk(o.id) == zklayout.DiskStalled })
	b.toleratesStalls = b.sharedStalls.Tick(slow, b.reported == zklayout.DiskStalled, others)
	b.ctl.TolerateStalls(b.toleratesStalls)
	b.ctl.Report(zklayout.Report{Incarnation: b.incarnation, Disk: b.reported, Unreached: b.unreached(), Acknowledged: b.diagnosis.Accusers(b.id)})
	b.disconnectedTicks++
	if b.conn != nil && b.registered {
		b.disconnectedTicks = 0
	}
	for _, n := range b.c.partitionIDs {
		if p := b.parts[n]; p != nil {
			b.updateSuspension(p)
		}
	}
}

func (b *broker) unreached() (all []zklayout.Registration) {
	for _, o := range b.c.brokers {
		n, live := b.image[zklayout.BrokerPath(o.id)]
		cut := b.c.routeFaults[route{b.id, o.id}].blocksProbes || b.c.net.IsCut(b.node(), o.node()) || b.c.net.IsCut(o.node(), b.node())
		b.silentTicks[o.id]++
		if !live || o == b || (o.up && !cut) {
			b.silentTicks[o.id] = 0
		}
		if b.silentTicks[o.id] > noticeTicks {
			reg, _ := zklayout.DecodeBroker(n.data)
			all = append(all, zklayout.Registration{Broker: o.id, Incarnation: reg.Incarnation})
		}
	}
	return all
}

func (b *broker) updateSuspension(p *partition) {
	stalled := b.reported == zklayout.DiskStalled
	if time.Duration(b.disconnectedTicks)*100*time.Millisecond > b.c.sessionTimeout {
		p.replica.Lapse(b.disconnectedTicks, stalled)
	} else {
		p.replica.Renew()
	}
	if n, ok := b.image[zklayout.StatePath(topicName, p.n)]; ok && stalled {
		s, _ := zklayout.DecodeState(n.data)
		p.replica.Foresee(s, n.version)
	}
	if p.replica.Suspended() {
		b.c.engine.Mark(fmt.Sprintf("suspended.stalled=%v", stalled))
	}
}

// Routes that nothing passes: packets are dropped, or a firewall rejects them.
var severed, rejected = routeFault{controller.DialFailed, true, true}, routeFault{controller.DialRefused, true, true}

// cutPort cuts the routes to a broker's port, those from it to the others' ports, or both.
func (c *cluster) cutPort(b *broker, in, out bool) {
	for _, o := range c.brokers {
		if o != b && in {
			c.routeFaults[route{o.id, b.id}] = severed
		}
		if o != b && out {
			c.routeFaults[route{b.id, o.id}] = severed
		}
	}
}

func (b *broker) healDisk() {
	blocked := b.blockedWrites
	b.diskFault, b.blockedWrites = "", nil
	for _, write := range blocked {
		write()
	}
}

func (c *cluster) sicknessFaults() []sim.Fault {
	disk := func(name string, fault zklayout.DiskFault) sim.Fault {
		return sim.Fault{Name: name, Mean: 8 * time.Second, Do: func(r *rand.Rand) bool {
			b := c.pick(r, func(b *broker) bool { return b.diskFault == "" })
			if b != nil {
				b.diskFault = fault
				c.engine.After(sim.Exp(r, 3*time.Second), b.healDisk)
			}
			return b != nil
		}}
	}
	return []sim.Fault{
		disk("disk.hangs", zklayout.DiskStalled),
		disk("disk.full", zklayout.DiskFull),
		{Name: "port.cut", Mean: 8 * time.Second, Do: func(r *rand.Rand) bool {
			in := sim.Chance(r, 0.7)
			c.cutPort(c.brokers[r.IntN(len(c.brokers))], in, !in || sim.Chance(r, 0.5))
			c.engine.After(sim.Exp(r, 3*time.Second), func() { clear(c.routeFaults) })
			return true
		}},
	}
}

// shrinking checks an ISR that a leader is about to shrink: a sick one must not drop those that could take over.
func (k *checker) shrinking(b *broker, p *partition) {
	s, _ := p.replica.State()
	fitness := b.fitness(p.n)
	if !fitness(b.id).Leads && slices.ContainsFunc(s.ISR, func(m int32) bool { return fitness(m).Leads && !slices.Contains(s.Untrusted, m) }) {
		k.failf("R18: partition %d: sick broker %d shrinks the ISR %v before it has handed over", p.n, b.id, s.ISR)
	}
}

// TestSickness runs the drills without the minute of other faults that comes before them in TestSim.
func TestSickness(t *testing.T) {
	sim.Batch{Package: "./mq/internal/tests/mqsim", Name: "TestSickness", Seeds: "1-24", Run: func(e *sim.Engine) error {
		c := startCalm(e)
		err, r := c.runFor(5*time.Second), e.Rand("sickness drill")
		for i := 0; i < 2 && err == nil; i++ {
			err = c.drillSickness(r)
		}
		e.Count("ops", uint64(c.clients[0].sent))
		e.Count("faults", 2)
		return err
	}}.Test(t)
}

// TestSharedStall runs the drills in which every broker's disk is slow.
func TestSharedStall(t *testing.T) {
	sim.Batch{Package: "./mq/internal/tests/mqsim", Name: "TestSharedStall", Seeds: "1-8", Run: func(e *sim.Engine) error {
		c, r := startCalm(e), e.Rand("sickness drill")
		err := c.runFor(5 * time.Second)
		for _, drill := range []func(*rand.Rand) error{c.drillSharedStall, c.drillSlowRelievers} {
			if err == nil {
				err = drill(r)
			}
		}
		e.Count("ops", uint64(c.clients[0].sent))
		e.Count("faults", 2)
		return err
	}}.Test(t)
}

// startCalm returns a cluster that gets a topic and clients, and no random faults.
func startCalm(e *sim.Engine) *cluster {
	c := drawCluster(e)
	c.endFaults()
	e.After(time.Second, c.create)
	for _, k := range c.clients {
		e.After(2*time.Second, k.run)
	}
	return c
}

// drillSickness gives a healed cluster one sick disk or broken route, and checks that service goes on.
func (c *cluster) drillSickness(r *rand.Rand) error {
	for _, b := range c.brokers {
		b.damper = replicastate.Damper{}
	}
	drills := []func(*rand.Rand) error{
		c.drillSickBroker, c.drillSickBroker, c.drillSickBroker, c.drillSickBroker, c.drillLateController,
		c.drillAllFull, c.drillIdle, c.drillFlapping, c.drillNoEnsemble, c.drillCutOff,
	}
	if err := drills[r.IntN(len(drills))](r); err != nil {
		return fmt.Errorf("R18: %w", err)
	}
	c.endSickness()
	if err := c.runFor(6 * time.Second); err != nil {
		return err
	}
	if c.zk.store.children[zklayout.ReportsPath] > 0 {
		return fmt.Errorf("R18: a report outlives its fault")
	}
	return nil
}

func (c *cluster) endSickness() {
	clear(c.routeFaults)
	for _, b := range c.brokers {
		b.healDisk()
	}
}

func (c *cluster) setLagTicks(ticks int) {
	c.lagTicks = ticks
	for _, b := range c.brokers {
		b.openReplicas(b.image[zklayout.TopicPath(topicName)])
	}
}

// replicaOf returns the broker of one of partition 0's replicas: its leader in half of the cases.
func (c *cluster) replicaOf(r *rand.Rand) *broker {
	s, _ := c.state(0)
	if s.Leader > 0 && sim.Chance(r, 0.5) {
		return c.broker(s.Leader)
	}
	return c.broker(s.ISR[r.IntN(len(s.ISR))])
}

// checkCommits runs for a second, and fails unless every partition commits records meanwhile.
func (c *cluster) checkCommits() error {
	var before []int
	for _, t := range c.check.truth {
		before = append(before, len(t.committed))
	}
	if err := c.runFor(time.Second); err != nil {
		return err
	}
	for n, t := range c.check.truth {
		if len(t.committed) == before[n] {
			return fmt.Errorf("partition %d commits nothing: %+v", n, t.state)
		}
	}
	return nil
}

// checkNoWrites fails if anything is written to ZooKeeper within two seconds, though the balancer runs.
func (c *cluster) checkNoWrites() error {
	zxid := c.zk.store.zxid()
	c.rebalance(nil)
	if err := c.runFor(2 * time.Second); err != nil {
		return err
	}
	if c.zk.store.zxid() != zxid {
		return fmt.Errorf("the cluster does not come to rest: it writes %s", c.zk.store.log[zxid].changes[0].path)
	}
	return nil
}

// drillSickBroker checks that the others take over from one sick broker, whether replica.lag.time.max is shorter than
// the time to notice or far longer, and that none of them leaves an ISR.
func (c *cluster) drillSickBroker(r *rand.Rand) error {
	defer c.setLagTicks(c.lagTicks)
	c.setLagTicks([]int{8, 1000}[r.IntN(2)])
	b, kind := c.replicaOf(r), r.IntN(5)
	b.diskFault = []zklayout.DiskFault{zklayout.DiskStalled, zklayout.DiskFull, "", "", ""}[kind]
	c.cutPort(b, kind == 2 || kind == 3, kind >= 3)
	c.rebalance(nil)
	for range 60 {
		if err := c.runFor(50 * time.Millisecond); err != nil {
			return err
		}
		for n, t := range c.check.truth {
			if slices.ContainsFunc(t.replicas, func(m int32) bool { return m != b.id && !slices.Contains(t.state.ISR, m) }) {
				return fmt.Errorf("partition %d has lost a healthy member because broker %d is sick: %+v", n, b.id, t.state)
			}
		}
	}
	for n, t := range c.check.truth {
		p := b.parts[int32(n)]
		if t.state.Leader == b.id || (p != nil && p.replica.CheckReader(-1) == kerr.None) || (kind != 2 && slices.Contains(t.state.ISR, b.id)) {
			return fmt.Errorf("sick broker %d keeps its place in partition %d: %+v", b.id, n, t.state)
		}
	}
	if c.controller() == nil || c.controller() == b {
		return fmt.Errorf("no healthy broker has replaced the controller")
	}
	if err := c.checkCommits(); err != nil {
		return err
	}
	return c.checkNoWrites()
}

// drillLateController has a leader wait for the controller, while the followers that do not reach it lag.
func (c *cluster) drillLateController(r *rand.Rand) error {
	for _, b := range c.brokers {
		b.ctl.Stop()
		defer func() { b.ctl.Start(b.session, 0) }()
	}
	c.cutPort(c.replicaOf(r), true, false)
	return c.runFor(4 * time.Second)
}

// drillAllFull fills the disks one after the other. Enough members must stay for the internal topics' commits.
func (c *cluster) drillAllFull(*rand.Rand) error {
	defer c.setLagTicks(c.lagTicks)
	c.setLagTicks(1000)
	for _, b := range c.brokers {
		b.diskFault = zklayout.DiskFull
		if err := c.runFor(500 * time.Millisecond); err != nil {
			return err
		}
		for n, t := range c.check.truth {
			if t.state.Leader < 0 || len(t.state.ISR) < c.minInsync {
				return fmt.Errorf("partition %d has given up too much for full disks: %+v", n, t.state)
			}
		}
	}
	return c.checkNoWrites()
}

// drillSharedStall stalls all disks, and ends the stall for one broker after the other. Nothing may move.
func (c *cluster) drillSharedStall(r *rand.Rand) error {
	defer c.setLagTicks(c.lagTicks)
	c.setLagTicks(1000)
	c.rebalance(nil) // so that the balancer has nothing left to do
	if err := c.runFor(time.Second); err != nil {
		return err
	}
	controller := c.controller()
	var before []zklayout.PartitionState
	for _, t := range c.check.truth {
		before = append(before, t.state.Clone())
	}
	for _, b := range c.brokers {
		b.diskFault = zklayout.DiskStalled
	}
	for i, n := range r.Perm(len(c.brokers)) {
		c.engine.After(5*time.Second+time.Duration(i)*400*time.Millisecond, c.brokers[n].healDisk)
	}
	if err := c.runFor(12 * time.Second); err != nil {
		return err
	}
	for n, t := range c.check.truth {
		if !t.state.Equal(before[n]) {
			return fmt.Errorf("a shared stall has changed partition %d from %+v to %+v", n, before[n], t.state)
		}
	}
	if c.controller() != controller {
		return fmt.Errorf("a shared stall has replaced the controller")
	}
	return c.checkCommits()
}

// drillSlowRelievers hangs one disk while all others are always slow. Their brokers take over, a little later.
func (c *cluster) drillSlowRelievers(r *rand.Rand) error {
	defer c.setLagTicks(c.lagTicks)
	c.setLagTicks(1000)
	for _, b := range c.brokers {
		b.sluggish = true
		defer func() { b.sluggish = false }()
	}
	b := c.replicaOf(r)
	b.diskFault = zklayout.DiskStalled
	if err := c.runFor(6 * time.Second); err != nil {
		return err
	}
	if c.controller() == b {
		return fmt.Errorf("no slow broker has replaced the controller, whose disk hangs")
	}
	return c.checkCommits()
}

// drillIdle fills a disk while nobody writes. Its broker has caught up, and must stay out of the ISRs all the same.
func (c *cluster) drillIdle(r *rand.Rand) error {
	for _, k := range c.clients {
		k.stop = true
		defer func() { k.stop = false; k.run() }()
	}
	c.rebalance(nil) // so that the balancer has nothing left to do in checkNoWrites
	if err := c.runFor(time.Second); err != nil {
		return err
	}
	c.replicaOf(r).diskFault = zklayout.DiskFull
	if err := c.runFor(time.Second); err != nil {
		return err
	}
	return c.checkNoWrites()
}

// drillFlapping has a disk recover for a second whenever it has been full for a moment.
func (c *cluster) drillFlapping(r *rand.Rand) error {
	b := c.replicaOf(r)
	b.resignations = 0
	for i := range 12 {
		b.diskFault = []zklayout.DiskFault{zklayout.DiskFull, ""}[i%2]
		if err := c.runFor([]time.Duration{200 * time.Millisecond, 1200 * time.Millisecond}[i%2]); err != nil {
			return err
		}
	}
	if b.resignations > 3 {
		return fmt.Errorf("broker %d has resigned %d times for one disk", b.id, b.resignations)
	}
	return nil
}

// drillNoEnsemble takes ZooKeeper from all brokers, for longer than their sessions. It expires none meanwhile.
func (c *cluster) drillNoEnsemble(*rand.Rand) error {
	away := c.sessionTimeout + 2*time.Second
	for _, b := range c.brokers {
		b.conn.session.timeout, b.zkUnreachableUntil = time.Minute, c.engine.Now()+away+time.Second
		b.conn.sever()
		defer func() { c.zk.sessions[b.session].timeout = c.sessionTimeout }()
	}
	if err := c.runFor(away); err != nil {
		return err
	}
	if err := c.checkCommits(); err != nil {
		return err
	}
	return c.runFor(time.Second)
}

// drillCutOff takes ZooKeeper from one broker. Once the others have taken over, it must send clients elsewhere.
func (c *cluster) drillCutOff(r *rand.Rand) error {
	b, away := c.replicaOf(r), c.sessionTimeout+2*time.Second
	b.conn.session.timeout, b.zkUnreachableUntil = c.sessionTimeout, c.engine.Now()+away+100*time.Millisecond
	b.conn.sever()
	if err := c.runFor(away); err != nil {
		return err
	}
	for _, n := range c.partitionIDs {
		if p := b.parts[n]; p != nil && (p.replica.CheckReader(-1) == kerr.None || p.replica.FollowsInSync() || len(p.waiting) > 0) {
			return fmt.Errorf("broker %d is cut off, and still holds clients of partition %d", b.id, n)
		}
	}
	return nil
}
