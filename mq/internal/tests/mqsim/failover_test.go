package mqsim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
)

// peerWatcher is the part of a simulated broker that watches other brokers.
type peerWatcher struct {
	watches  map[controller.Peer]*watch
	accused  map[controller.Peer]bool // suspected by this broker, and no connection accepted since
	refuting bool
}

// watch is the connection to one of them.
type watch struct {
	open    bool
	refused int // dials in a row
}

// route is the way from one broker to the port of another.
type route struct{ from, to int32 }

// routeFault is what happens to dials on a route though the broker is alive.
type routeFault struct {
	outcome       controller.Dial
	blocksFetches bool // the connection for fetches broke too
	blocksProbes  bool // and the watchdog's probes fail
}

func (b *broker) rewatch() {
	peers := b.ctl.Watched()
	maps.DeleteFunc(b.watches, func(p controller.Peer, _ *watch) bool { return !slices.Contains(peers, p) })
	for _, p := range peers {
		if b.watches[p] == nil {
			b.watches[p] = &watch{}
			b.dial(p, b.watches[p], time.Millisecond)
		}
	}
	if b.ctl.Suspected() && !b.refuting {
		b.refuting = true
		b.after(controller.RefuteMillis*time.Millisecond, func() { b.refuting = false; b.ctl.Refute(); b.drain() })
	}
}

// dial connects after a pause, and again until it succeeds.
func (b *broker) dial(p controller.Peer, w *watch, pause time.Duration) {
	b.after(pause+sim.Exp(b.c.rng, b.c.net.Faults().Delay), func() {
		if b.watches[p] != w {
			return
		}
		outcome := b.c.routeFaults[route{b.id, p.Broker}].outcome
		switch to := b.c.broker(p.Broker); {
		case b.c.net.IsCut(b.node(), to.node()) || (!to.up && to.machineDown):
			outcome = controller.DialFailed
		case !to.up:
			outcome = controller.DialRefused
		}
		if w.open = outcome == controller.DialAccepted; !w.open {
			b.dial(p, w, min(2*pause, time.Second))
		}
		b.dialed(p, w, outcome)
	})
}

func (b *broker) dialed(p controller.Peer, w *watch, outcome controller.Dial) {
	w.refused++
	if outcome != controller.DialRefused {
		w.refused = 0
	}
	if outcome == controller.DialAccepted {
		delete(b.accused, p)
	}
	b.ctl.Dialed(p, outcome, b.c.engine.Now().Milliseconds())
	b.drain()
}

// hangUp ends the connection with which b watches another broker.
func (b *broker) hangUp(to int32) {
	for p, w := range b.watches {
		if b.up && p.Broker == to && w.open {
			w.open = false
			b.dial(p, w, time.Millisecond)
			b.dialed(p, w, controller.DialAccepted)
			return
		}
	}
}

// accusations checks the suspicions in a write that a broker is about to send, and returns the brokers that they name.
func (k *checker) accusations(b *broker, ops []zklayout.Op) (peers []controller.Peer) {
	for _, op := range ops {
		ref := zklayout.ParsePath(op.Path)
		if ref.Kind != zklayout.KindSuspicion || op.Type == zklayout.OpDelete {
			continue
		}
		s, err := zklayout.DecodeSuspicion(op.Data)
		p := controller.Peer{Broker: ref.Broker, Incarnation: s.Incarnation}
		switch w := b.watches[p]; {
		case err != nil || w == nil || w.refused < 2:
			k.failf("broker %d suspects %v, which has not refused it twice", b.id, p)
		case b.accused[p]:
			k.failf("broker %d suspects %v again for the same reason", b.id, p)
		case k.c.broker(p.Broker).noFailover:
			k.failf("broker %d suspects %v, which has fast failover off", b.id, p)
		}
		k.c.engine.Mark(fmt.Sprintf("suspect.alive=%v.controller=%v", k.c.broker(p.Broker).up, !b.ctl.Role().Active))
		peers = append(peers, p)
	}
	return peers
}

// blockPorts has the port of one broker, or of all, turn away some of the others, or all.
func (c *cluster) blockPorts(r *rand.Rand, outcome controller.Dial) {
	victim := int32(r.IntN(len(c.brokers) + 1)) // 0: all
	all, fetches := sim.Chance(r, 0.5), sim.Chance(r, 0.5)
	for _, from := range c.brokers {
		for _, to := range c.brokers {
			if (victim == 0 || to.id == victim) && (all || sim.Chance(r, 0.5)) {
				c.routeFaults[route{from.id, to.id}] = routeFault{outcome: outcome, blocksFetches: fetches}
				from.hangUp(to.id)
			}
		}
	}
}

func (c *cluster) portFault(name string, outcome controller.Dial) sim.Fault {
	return sim.Fault{Name: name, Mean: 6 * time.Second, Do: func(r *rand.Rand) bool {
		c.blockPorts(r, outcome)
		c.engine.After(time.Duration(sim.LogUniform(r, 1e6, 5e9)), func() { clear(c.routeFaults) })
		return true
	}}
}

func (c *cluster) runFor(d time.Duration) error {
	return c.engine.RunUntil(c.engine.Now()+d, c.check.error)
}

// drillFailover checks on a healed cluster what holds only without other faults.
func (c *cluster) drillFailover(r *rand.Rand) error {
	if slices.ContainsFunc(c.brokers, func(b *broker) bool { return b.noFailover }) {
		return nil
	}
	if sim.Chance(r, 0.5) {
		if err := c.drillRefusals(r); err != nil {
			return err
		}
	}
	return c.drillKill(r)
}

// drillRefusals has live brokers refuse connections for long. The cluster must come to rest, with no broker suspected.
func (c *cluster) drillRefusals(r *rand.Rand) error {
	epoch := c.check.controllerEpoch
	c.blockPorts(r, controller.DialRefused)
	if err := c.runFor(500 * time.Millisecond); err != nil {
		return err
	}
	settled := c.check.controllerEpoch
	if err := c.runFor(8 * time.Second); err != nil {
		return err
	}
	zxid := c.zk.store.zxid()
	if err := c.runFor(2 * time.Second); err != nil {
		return err
	}
	switch {
	case int(settled-epoch) > len(c.brokers) || c.check.controllerEpoch != settled:
		return fmt.Errorf("controllers duel: %d elections at once, %d later", settled-epoch, c.check.controllerEpoch-settled)
	case c.zk.store.zxid() != zxid:
		return fmt.Errorf("refused connections still cause writes, such as of %s", c.zk.store.log[zxid].changes[0].path)
	case c.zk.store.children[zklayout.SuspicionsPath] > 0:
		return fmt.Errorf("a live broker stays suspected")
	}
	clear(c.routeFaults)
	return c.runFor(3 * time.Second)
}

// drillRejected has a firewall reject the connections between one broker and all others, which the brokers notice one
// after the other. Every partition must keep a healthy member in its ISR, and go on.
func (c *cluster) drillRejected(r *rand.Rand) error {
	defer c.setLagTicks(c.lagTicks)
	c.setLagTicks(1000)
	b := c.replicaOf(r)
	for _, o := range c.brokers {
		if o != b {
			c.routeFaults[route{b.id, o.id}], c.routeFaults[route{o.id, b.id}] = rejected, rejected
			c.engine.After(time.Duration(sim.LogUniform(r, 1e6, 1e9)), func() { b.hangUp(o.id) })
			c.engine.After(time.Duration(sim.LogUniform(r, 1e7, 3e9)), func() { o.hangUp(b.id) })
		}
	}
	for range 140 {
		if err := c.runFor(50 * time.Millisecond); err != nil {
			return err
		}
		for n, t := range c.check.truth {
			if slices.Equal(t.state.ISR, []int32{b.id}) {
				return fmt.Errorf("broker %d, which all others reject, is alone in the ISR of partition %d", b.id, n)
			}
		}
	}
	return c.checkCommits()
}

// TestRejected runs drillRejected.
func TestRejected(t *testing.T) {
	sim.Batch{Package: "./mq/internal/tests/mqsim", Name: "TestRejected", Seeds: "1-16", Run: func(e *sim.Engine) error {
		c := startCalm(e)
		err := c.runFor(5 * time.Second)
		if err == nil && !c.brokers[0].noFailover { // otherwise nobody suspects
			err = c.drillRejected(e.Rand("sickness drill"))
		}
		e.Count("ops", uint64(c.clients[0].sent))
		e.Count("faults", 1)
		return err
	}}.Test(t)
}

// drillKill kills a broker. Others must have taken over within half a second, while it is still registered.
func (c *cluster) drillKill(r *rand.Rand) error {
	// After an earlier drill, followers may still be copying a compacted log from its start.
	hasOneCopy := func(t *truth) bool { return len(t.state.ISR) == 1 }
	if slices.ContainsFunc(c.check.truth, hasOneCopy) {
		if err := c.runFor(5 * time.Second); err != nil {
			return err
		}
	}

	b := c.pick(r, isUp)
	b.conn.session.timeout = time.Second
	b.crash(false)
	if err := c.runFor(500 * time.Millisecond); err != nil {
		return err
	}
	for _, n := range c.partitionIDs {
		if s, _ := c.state(n); s.Leader < 0 || slices.Contains(s.ISR, b.id) || c.controller() == nil {
			return fmt.Errorf("no failover within half a second of the kill of broker %d: partition %d is %+v", b.id, n, s)
		}
	}
	b.start()
	if err := c.runFor(2 * time.Second); err != nil {
		return err
	}
	if c.zk.store.children[zklayout.SuspicionsPath] > 0 {
		return fmt.Errorf("the suspicion of broker %d outlives its registration", b.id)
	}
	return nil
}

// A dead broker whose session lasts long is suspected once. The checker of accusations fails a second suspicion.
func TestLongDead(t *testing.T) {
	sim.Batch{Package: "./mq/internal/tests/mqsim", Name: "TestLongDead", Seeds: "1-4", Run: func(e *sim.Engine) error {
		c := startCalm(e)
		if err := c.runFor(5 * time.Second); err != nil || c.brokers[0].noFailover { // then nobody suspects
			return err
		}
		b := c.pick(e.Rand("victim"), isUp)
		b.conn.session.timeout = 10 * time.Second
		b.crash(false)
		err := c.runFor(8 * time.Second)
		if err == nil && c.zk.store.children[zklayout.SuspicionsPath] != 1 {
			err = fmt.Errorf("broker %d is dead and registered, but is not the one suspect", b.id)
		}
		e.Count("ops", uint64(c.clients[0].sent))
		e.Count("faults", 1)
		return err
	}}.Test(t)
}
