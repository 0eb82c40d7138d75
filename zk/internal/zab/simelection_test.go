package zab

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/clocksim"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestElectionTimes bounds how long an ensemble of 3 or 5 under load is without a leader after a single fault. TestSim
// cannot see a needless wait, since its SyncLimitTicks are short and its deadline is far beyond them.
//
//	go test ./zk/internal/zab -run TestElectionTimes -v -seeds 1-10000
func TestElectionTimes(t *testing.T) {
	sim.Batch{
		Package: "./zk/internal/zab", Name: "TestElectionTimes", Seeds: "1-1500", Run: electionSeed,
		RequiredSeeds: 100,
		Required:      []string{"killed.3", "killed.5", "deaf.3", "deaf.5", "isolated.5"},
	}.Test(t)
}

// electionConfig has the limits of a server whose TickTime is 400 ms. Its InitLimitTicks lie beyond every bound below.
var electionConfig = Config{PingTicks: 4, SyncLimitTicks: 40, InitLimitTicks: 1000, FinalizeTicks: 4, ResendTicks: 4}

// electionFault is a fault of the leader.
type electionFault struct {
	name     string
	voters   []int
	delayMax time.Duration // of the network's mean delay
	ticksMax int           // until all other servers have a leader
	inject   func(c *simCluster, r *rand.Rand, leader *simNode)
}

var electionFaults = []electionFault{
	// The others learn of a kill at once, so they must not wait for SyncLimitTicks.
	{name: "killed", voters: []int{3, 5}, delayMax: 10 * time.Millisecond, ticksMax: 20, inject: (*simCluster).killUnevenly},
	// Over long distances a winner needs longer to establish itself than the deaf server needs to repeat its vote.
	{name: "deaf", voters: []int{3, 5}, delayMax: 150 * time.Millisecond, ticksMax: 240, inject: (*simCluster).deafen},
	// The linked follower spreads the former leader's vote, so the election may repeat until a dial times out.
	{name: "isolated", voters: []int{5}, delayMax: 10 * time.Millisecond, ticksMax: 800, inject: (*simCluster).leaveOneLink},
}

func electionSeed(e *sim.Engine) error {
	r := e.Rand("swarm")
	fault := electionFaults[r.IntN(len(electionFaults))]
	voters := fault.voters[r.IntN(len(fault.voters))]
	e.Mark(fmt.Sprintf("%s.%d", fault.name, voters))
	delay := time.Duration(sim.LogUniform(r, float64(fault.delayMax/10), float64(fault.delayMax)))
	c := newSimCluster(e, voters, 0, sim.NetFaults{Delay: delay}, electionConfig)
	c.clocks = clocksim.New(e, len(c.nodes), c.net, c.failf)
	check := func() error { return c.err }
	for _, nd := range c.nodes {
		c.start(nd)
	}
	if err := c.converge(c.nodes, check, "a new ensemble"); err != nil {
		return err
	}
	if err := c.write(r.IntN(10), check); err != nil {
		return err
	}

	leader := c.leader()
	fault.inject(c, r, leader)
	for range fault.ticksMax {
		if err := c.write(1, check); err != nil {
			return err
		}
		if c.haveNewLeader(leader) {
			return nil
		}
	}
	return fmt.Errorf("election: %d ticks after the leader of %d was %s, not all the others have a leader", fault.ticksMax, voters, fault.name)
}

// haveNewLeader reports whether all servers but the former leader are established under one of them.
func (c *simCluster) haveNewLeader(former *simNode) bool {
	others := c.without(former)
	leader := others[0].role.Leader
	for _, nd := range others {
		if !nd.role.Established || nd.role.Leader != leader {
			return false
		}
	}
	return leader != former.id
}

// killUnevenly kills the leader with an entry that only one follower gets. That follower learns of the kill last.
func (c *simCluster) killUnevenly(r *rand.Rand, leader *simNode) {
	followers := c.without(leader)
	ahead := followers[r.IntN(len(followers))]
	for _, nd := range followers {
		if nd != ahead {
			c.net.CutOneWay(int(leader.id)-1, int(nd.id)-1)
		}
	}
	c.propose(leader, 1)
	delay := c.net.Faults().Delay
	c.e.After(4*delay, func() {
		c.net.Heal()
		c.net.Pause(int(ahead.id)-1, c.e.Now()+delay*time.Duration(2+r.IntN(5)))
		c.crash(leader)
	})
}

// deafen lets the leader send, but not receive, as when a tunnel in front of its port has died.
func (c *simCluster) deafen(r *rand.Rand, leader *simNode) {
	for _, nd := range c.without(leader) {
		c.net.CutOneWay(int(nd.id)-1, int(leader.id)-1)
		c.Reset(int(nd.id)-1, int(leader.id)-1)
		c.Reset(int(leader.id)-1, int(nd.id)-1)
		c.reportUnreachable(r, nd, leader, 0, 0)
	}
}

// leaveOneLink silently cuts the leader off from all followers but one, which reaches everybody.
func (c *simCluster) leaveOneLink(r *rand.Rand, leader *simNode) {
	followers := c.without(leader)
	linked := followers[r.IntN(len(followers))]
	silence := time.Duration(c.cfg.SyncLimitTicks) * simTick
	for _, nd := range followers {
		if nd != linked {
			c.net.Cut(int(leader.id)-1, int(nd.id)-1)
			c.reportUnreachable(r, nd, leader, silence, dialTimeout)
			c.reportUnreachable(r, leader, nd, silence, dialTimeout)
		}
	}
}

// A server's transport repeats a refused dial after redialPause, and gives up a dial into silence after dialTimeout.
const (
	redialPause = 500 * time.Millisecond
	dialTimeout = 5 * time.Second
)

// reportUnreachable tells a server of a dead link as its transport does: after a wait, and then at each failed dial.
func (c *simCluster) reportUnreachable(r *rand.Rand, at, peer *simNode, wait, period time.Duration) {
	c.e.After(wait+time.Duration(r.Int64N(int64(redialPause))), func() {
		c.Reset(int(at.id)-1, int(peer.id)-1)
		c.reportUnreachable(r, at, peer, period, period)
	})
}
