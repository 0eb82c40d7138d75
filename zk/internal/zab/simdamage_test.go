package zab

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// backUp copies the disk as it is now.
func (nd *simNode) backUp() {
	if d := nd.disk; d.has && d.voter() && !d.damaged {
		d.log, d.older = slices.Clone(d.log), slices.Clone(d.older)
		nd.backup = &d
	}
}

// damaged counts the servers whose disks were rolled back and that have not been synchronized since.
func (c *simCluster) damaged() (n int) {
	for _, nd := range c.nodes {
		if nd.disk.damaged {
			n++
		}
	}
	return n
}

// damageOne kills one server or all, and rolls back the disk of one, unless a quorum's disks would then be lost. It
// prefers the server with the highest current epoch, as elections do.
func (c *simCluster) damageOne(r *rand.Rand, damage func(*rand.Rand, *simNode)) bool {
	nd := c.nodes[r.IntN(len(c.nodes))]
	for _, o := range c.nodes {
		if o.disk.epochs.Current > nd.disk.epochs.Current && sim.Chance(r, 0.5) {
			nd = o
		}
	}
	whole := func(at int) bool { return c.nodes[at] != nd && c.nodes[at].disk.voter() && !c.nodes[at].disk.damaged }
	if nd.backup == nil || !nd.disk.has || !nd.disk.voter() || !c.inPlay()[0].quorum(whole) {
		return false
	}
	down, mark := []*simNode{nd}, "damage.running"
	if sim.Chance(r, 0.5) {
		down, mark = c.nodes, "damage.full-outage"
	}
	c.e.Mark(mark)
	for _, o := range down {
		c.crash(o)
		c.restartLater(r, o)
	}
	damage(r, nd)
	if nd.disk.matched < len(c.history) {
		c.e.Mark("damage.lost-committed")
	}
	return true
}

// restoreCopy puts the backup in the place of a crashed server's disk.
func (c *simCluster) restoreCopy(_ *rand.Rand, nd *simNode) {
	d := &nd.disk
	*d = *nd.backup
	d.log, d.older, d.damaged = slices.Clone(d.log), slices.Clone(d.older), true
	c.rematch(nd)
	c.e.Tracef("%d gets an older copy: %+v to %v", nd.id, d.epochs, d.last())
}

// loseTail cuts synced entries off a crashed server's log. Its epochs stay.
func (c *simCluster) loseTail(r *rand.Rand, nd *simNode) {
	d := &nd.disk
	n := len(d.log) - min(len(d.log), int(sim.LogUniform(r, 1, 200)))
	d.log, d.damaged = d.log[:n:n], true
	d.matched = min(d.matched, d.count())
	if d.last() < d.epochStart {
		c.e.Mark("damage.below-epoch-start")
	}
	c.e.Tracef("%d loses its tail: %+v to %v", nd.id, d.epochs, d.last())
}

// returnLate is the last act of a healed ensemble. A bare quorum commits entries, all stop, and one of that quorum
// loses the entries. It goes on with those that never had them, and the servers that hold them return late. The
// ensemble must keep what it has committed since, and the late servers must set aside what it lacks, and join it.
func (c *simCluster) returnLate(r *rand.Rand, check func() error) error {
	nodes := slices.Clone(c.nodes)
	r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	first, second := nodes[:c.quorum], nodes[c.quorum-1:]
	late, damaged := first[:c.quorum-1], second[0]
	damaged.backUp()
	c.stopAll(second[1:])
	if err := c.commitRounds(r, first, check, "the first quorum"); err != nil {
		return err
	}
	c.stopAll(first)
	if sim.Chance(r, 0.5) {
		c.restoreCopy(r, damaged)
	} else {
		c.loseTail(r, damaged)
	}
	lost := c.abandon(second)
	if err := c.commitRounds(r, second, check, "the second quorum"); err != nil {
		return err
	}
	held := make(map[ServerID]int)
	for _, nd := range late {
		held[nd.id] = nd.disk.count() - nd.disk.matched
		if nd.disk.epochs.Current > damaged.disk.epochs.Current {
			c.e.Mark("late.later-epoch")
		}
		c.start(nd)
	}
	c.e.Mark("late.returned")
	if err := c.converge(nodes, check, "late servers"); err != nil {
		return err
	}
	for _, nd := range late {
		for _, e := range lost[:min(len(lost), held[nd.id])] {
			if !slices.ContainsFunc(nd.aside, func(a Entry) bool { return a.Zxid == e.Zxid }) {
				return fmt.Errorf("SetAside: node %d has dropped the committed entry %v", nd.id, e.Zxid)
			}
		}
	}
	return nil
}

func (c *simCluster) stopAll(nodes []*simNode) {
	for _, nd := range nodes {
		c.crash(nd)
		nd.incarnation++ // it stays down
	}
}

// commitRounds has nodes commit entries and take snapshots, with restarts of one of them in between.
func (c *simCluster) commitRounds(r *rand.Rand, nodes []*simNode, check func() error, who string) error {
	for round := range 1 + r.IntN(3) {
		if round > 0 {
			c.crash(nodes[r.IntN(len(nodes))])
		}
		for _, nd := range nodes {
			c.start(nd)
		}
		if err := c.converge(nodes, check, who); err != nil {
			return err
		}
		nd := nodes[r.IntN(len(nodes))]
		if sim.Chance(r, 0.5) {
			nd.compact(r)
		}
	}
	return nil
}

// abandon cuts the global history down to what the best of the given servers holds, and returns the rest.
func (c *simCluster) abandon(nodes []*simNode) []Entry {
	keep := 0
	for _, nd := range nodes {
		keep = max(keep, nd.disk.matched)
	}
	lost := slices.Clone(c.history[keep:])
	c.abandoned, c.lost = true, lost
	c.history, c.states = c.history[:keep:keep], c.states[:keep+1:keep+1]
	maps.DeleteFunc(c.terms, func(epoch uint32, _ term) bool { return epoch > c.states[keep].zxid.Epoch() })
	for _, nd := range c.nodes {
		d := &nd.disk
		d.matched = min(d.matched, keep)
		d.abandoned = d.count() > keep && !slices.Contains(nodes, nd)
	}
	return lost
}

// setAsideForSnapshot does what a server does when its leader sends SNAP: it finds out from the snapshot which of its
// own entries the history lacks.
func (c *simCluster) setAsideForSnapshot(nd *simNode) {
	if nd.disk.abandoned {
		c.e.Mark("late.snapshot")
		nd.aside, nd.disk.abandoned = append(nd.aside, c.lost...), false
	}
}

// startOver does what a server does with a DivergedError: it sets aside what the leader lacks, and empties the disk.
func (c *simCluster) startOver(nd *simNode, d *DivergedError) {
	c.e.Mark("late.diverged")
	if !nd.disk.abandoned && nd.disk.epochs.Current <= d.Epoch {
		c.failf("node %d, which has the ensemble's history, diverges: %v", nd.id, d)
	}
	c.crash(nd)
	if d.Snapshot != nil {
		c.setAsideForSnapshot(nd)
	}
	for _, e := range c.lost {
		if e.Zxid > d.After {
			nd.aside = append(nd.aside, e)
		}
	}
	nd.disk = simDisk{has: true, epochs: Epochs{Accepted: d.Epoch, VoterMark: true}}
	c.start(nd)
}
