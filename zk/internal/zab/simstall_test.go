package zab

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// hang stops a server's disk for a while. A full or failing disk looks the same to a peer, since the server repeats the
// write.
func (c *simCluster) hang(r *rand.Rand) bool {
	nd := c.pick(r)
	if l := c.leader(); l != nil && sim.Chance(r, 0.5) {
		nd = l
	}
	if nd == nil {
		return false
	}
	nd.hold = "any"
	c.e.After(sim.Exp(r, 2*time.Second), func() {
		if !c.calm {
			nd.resume()
		}
	})
	return true
}

// resume ends a hang.
func (nd *simNode) resume() {
	nd.hold = ""
	if nd.held != nil {
		nd.held()
	}
}

// findDamage has a server find its files damaged and set them aside, on a machine that always starts it as new.
func (c *simCluster) findDamage(r *rand.Rand) bool {
	nd := c.pick(r)
	if l := c.leader(); l != nil && sim.Chance(r, 0.3) {
		nd = l
	}
	if nd == nil || !c.wipeIfSafe(nd) {
		return false
	}
	nd.disk.repairing = true
	c.restartLater(r, nd)
	return true
}

// sickDisks tries the rules for stalled disks on a healed ensemble of voters.
func (c *simCluster) sickDisks(r *rand.Rand, check func() error) error {
	c.cfg.CounterMax = 0 // no other reason for an election
	for _, act := range []func(*rand.Rand, func() error) error{c.hangInElection, c.hangOne, c.slowAll} {
		if err := act(r, check); err != nil {
			return err
		}
		c.fsyncLeast = 0
		for _, nd := range c.nodes {
			nd.resume()
		}
		if err := c.converge(c.nodes, check, "servers whose disks work again"); err != nil {
			return err
		}
	}
	return nil
}

// write proposes an entry at every tick, for the given number of ticks.
func (c *simCluster) write(ticks int, check func() error) error {
	for range ticks {
		if l := c.leader(); l != nil {
			c.propose(l, 1)
		}
		if err := c.e.RunUntil(c.e.Now()+simTick, check); err != nil {
			return err
		}
	}
	return nil
}

func (c *simCluster) without(nd *simNode) []*simNode {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(o *simNode) bool { return o == nd })
}

// restartAll starts all servers anew, with so long an InitLimit that it resolves nothing.
func (c *simCluster) restartAll() {
	c.cfg.InitLimitTicks = 1000
	c.stopAll(c.nodes)
	for _, nd := range c.nodes {
		c.start(nd)
	}
}

// hangInElection hangs the disk of the server that will win the next election. The others must elect another one.
func (c *simCluster) hangInElection(_ *rand.Rand, check func() error) error {
	winner := c.nodes[len(c.nodes)-1]
	winner.hold = "any"
	c.restartAll()
	c.e.Mark("stall.elected")
	return c.converge(c.without(winner), check, "the others of a stalled candidate")
}

// hangOne hangs the disk of the leader or of a follower. That server must stand aside, and the others go on.
func (c *simCluster) hangOne(r *rand.Rand, check func() error) error {
	nd := c.leader()
	if sim.Chance(r, 0.5) {
		nd = c.without(nd)[r.IntN(len(c.nodes)-1)]
	}
	c.e.Mark("stall." + nd.role.State.String())
	nd.hold = "any"
	for range 3 { // few entries, so that no limit of memory has the same effect
		if l := c.leader(); l != nil {
			c.propose(l, 1)
		}
		if err := c.e.RunUntil(c.e.Now()+time.Duration(c.cfg.StallTicks+stallPatience+2)*simTick, check); err != nil {
			return err
		}
	}
	if !nd.peer.Aside() {
		return fmt.Errorf("stall: node %d, whose disk hangs, is still %v", nd.id, nd.role.State)
	}
	return c.converge(c.without(nd), check, "the others of a stalled server")
}

// slowAll makes every write of every disk take longer than StallTicks. The ensemble must elect a leader, and keep it.
func (c *simCluster) slowAll(_ *rand.Rand, check func() error) error {
	slow := 2 * c.cfg.StallTicks
	c.fsyncLeast = time.Duration(slow) * simTick
	c.cfg.WindowBytesMax = 0 // its limit is another reason to stand aside
	c.restartAll()
	if err := c.write(12*slow, check); err != nil {
		return err
	}
	first := c.leader()
	if first == nil {
		return errors.New("stall: servers with equally slow disks elect no leader")
	}
	role := first.role
	if err := c.write(6*slow, check); err != nil {
		return err
	}
	if first.role != role {
		return fmt.Errorf("stall: servers with equally slow disks hand over: node %d no longer leads epoch %d", first.id, role.Epoch)
	}
	c.e.Mark("stall.all-slow")
	return nil
}
