package clocksim

import (
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// This file makes one simulated node's wall clock wrong, lets the nodes compare their clocks, and checks that no node
// would delete data too early.
//
// A clock.Machine is a node's raw wall clock. Its process has a clock.Clock, which corrects that by the peers' reports.
// A reading has three dates: Now; Expiry, by which times to live end; and Safe, up to which old data may be deleted.
// The last two lag behind Now while Now is in doubt.

const (
	// period is how often a node compares its clock with those of its peers.
	period = 2 * time.Second
	// earlyMax is how much too early a node may delete data. errorMax is how wrong a node's corrected time may be
	// while it gets reports from all its peers.
	earlyMax = time.Minute + errorMax
	errorMax = 3 * time.Second
	// aloneMax is how long a node goes without a peer's report before it trusts its own clock.
	aloneMax = 10 * time.Minute
)

// Network tells which nodes can exchange reports. A sim.Net is one.
type Network interface {
	IsDown(node int) bool
	IsCut(from, to int) bool
}

// Clocks are the clocks of a simulation's nodes. A nil Clocks does nothing.
type Clocks struct {
	e     *sim.Engine
	r     *rand.Rand
	net   Network
	failf func(format string, args ...any)
	nodes []node
	wrong int // the node whose clock is made wrong
}

type node struct {
	machine *clock.Machine
	clock   *clock.Clock // nil before the first start
	// heardPeer says that the node has heard a peer since its start. aloneSince is the last such time, or the start.
	heardPeer  bool
	aloneSince time.Duration
}

// New returns the clocks of n nodes, or nil if they are too few to outvote one. It reports violations to failf.
func New(e *sim.Engine, n int, net Network, failf func(format string, args ...any)) *Clocks {
	if n < 3 {
		return nil
	}
	c := &Clocks{e: e, r: e.Rand("clocks"), net: net, failf: failf, nodes: make([]node, n)}
	for i := range c.nodes {
		c.nodes[i].machine = clock.NewSimulated(c.now)
	}
	c.wrong = c.r.IntN(n)
	c.step()
	return c
}

// DrawError returns by how much a clock is wrong: not at all, or by a second to a year in either direction.
func DrawError(e *sim.Engine, r *rand.Rand) time.Duration {
	d := time.Duration(sim.LogUniform(r, float64(time.Second), float64(365*24*time.Hour)))
	switch r.IntN(3) {
	case 0:
		e.Mark("clock.ahead")
		return d
	case 1:
		e.Mark("clock.behind")
		return -d
	}
	return 0
}

// Start gives a node's new process its clock.
func (c *Clocks) Start(i int) {
	if c == nil {
		return
	}
	n := &c.nodes[i]
	own := clock.New(n.machine, slog.New(slog.DiscardHandler))
	n.clock = own
	n.heardPeer = false
	n.aloneSince = c.e.Now()

	var round func()
	round = func() {
		restarted := n.clock != own // the new process has its own rounds
		if !restarted && c.isRunning(i) {
			c.checkDeletion(i)
			c.compare(i)
			c.e.After(period, round)
		}
	}
	c.e.After(0, round)
}

// now returns the true time.
func (c *Clocks) now() time.Time { return time.Unix(1_800_000_000, 0).Add(c.e.Now()) }

// ahead returns how far a date lies in the future.
func (c *Clocks) ahead(millis int64) time.Duration { return time.UnixMilli(millis).Sub(c.now()) }

func (c *Clocks) isRunning(i int) bool { return c.nodes[i].clock != nil && !c.net.IsDown(i) }

// step sets the wrong machine's clock, now and from time to time.
func (c *Clocks) step() {
	d := DrawError(c.e, c.r)
	c.e.Tracef("the clock of node %d is wrong by %v", c.wrong, d)
	c.nodes[c.wrong].machine.Set(d)
	if c.isRunning(c.wrong) {
		c.checkDeletion(c.wrong)
	}
	c.e.After(sim.Exp(c.r, 15*time.Second), c.step)
}

// compare passes a node the reports of the peers that it reaches.
func (c *Clocks) compare(i int) {
	n := &c.nodes[i]
	absent := 0
	for peer := range c.nodes {
		if peer == i {
			continue
		}
		if !c.isRunning(peer) || c.net.IsCut(i, peer) || c.net.IsCut(peer, i) {
			absent++
			continue
		}
		n.clock.Hear(int64(peer), c.nodes[peer].clock.Report())
		n.heardPeer = true
		n.aloneSince = c.e.Now()
	}
	n.clock.Asked(absent) // ends the round of reports

	r := n.clock.Read()
	worstError := max(c.ahead(r.Now).Abs(), c.ahead(r.Safe).Abs())
	if absent == 0 && worstError > errorMax {
		c.failf("R23: node %d hears all clocks, and is wrong by %v, for deletion by %v", i, c.ahead(r.Now), c.ahead(r.Safe))
	}
}

// checkDeletion fails the simulation if a time by which node i would delete data is too far in the future. Brokers use
// Safe and Expiry. A ZooKeeper leader, which has always heard a peer, uses Earliest.
func (c *Clocks) checkDeletion(i int) {
	n := &c.nodes[i]
	if c.e.Now()-n.aloneSince >= aloneMax {
		return
	}
	r := n.clock.Read()
	date := max(r.Safe, r.Expiry)
	if n.heardPeer {
		date = max(date, n.clock.Earliest())
	}
	if c.ahead(date) > earlyMax {
		c.failf("R23: node %d would delete %v too early", i, c.ahead(date))
	}
}
