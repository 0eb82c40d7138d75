package controller

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A killed process keeps its registration until its session ends, but its address refuses connections at once. So every
// broker keeps a connection to every other. A broker that refuses the controller twice in a row is suspected, and loses
// what other in-sync replicas can take over. A controller that refuses another broker is suspected too, and replaced by
// that broker.
//
// A suspicion may be wrong. Safety does not depend on it: the elections are clean ones, fenced by leader epoch and
// controller epoch. Against flapping and duels, a broker's refusals stop counting until it accepts a connection again,
// as soon as
//
//   - it has been suspected, by any broker;
//   - it has won an election for controller in spite of them;
//   - the broker that is refused is suspected itself, which points to the network.
//
// A firewall can also make all others refuse one broker. If that broker suspected them all, it would be the only
// member of every ISR, and nobody could take over from it. So a broker raises one suspicion at a time: the next must
// wait until the last suspect accepts connections again, or has proved dead by not refuting the suspicion.

// refusedDials is how many dials in a row must be refused.
const refusedDials = 2

// RefuteMillis is how long a suspected broker waits before it declares that it is alive. Its port does refuse
// connections, so its partitions should move first. A suspect that stays silent for twice as long is dead.
const RefuteMillis = 1000

// Peer is one registration of a broker.
type Peer struct {
	Broker      int32
	Incarnation int64
}

// Dial is the outcome of an attempt to connect.
type Dial uint8

// The outcomes of a dial.
const (
	DialAccepted Dial = iota // reported when the connection is made, and again when it ends
	DialRefused              // nothing listens at the address
	DialFailed               // timed out, reset, no route: the broker may be alive
)

// failover is what a broker knows about the processes of the others.
type failover struct {
	contacts   map[int32]*contact // of live brokers
	suspicions map[int32]*suspicion
	watched    []Peer

	stirred  bool // the plan is out of date
	writing  bool
	setbacks int // writes refused since a broker or a suspicion last changed
}

// contact is a registration, and what dialing it has shown.
type contact struct {
	endpoints []zklayout.Endpoint
	session   int64
	refused   int  // dials in a row
	spent     bool // its refusals do not count
	shut      bool // it has refused a dial since it last accepted one
}

// suspicion is a znode below /brokers/suspicions.
type suspicion struct {
	incarnation int64
	returned    map[TopicPartition]bool // the ISRs that the broker has joined since
	refuted     bool                    // the znode is to be deleted
	dialed      bool                    // this broker has dialed any other since,
	dialedAt    int64                   // first at this time
	confirmed   bool                    // the suspect has had the time to refute it
}

func newFailover() failover {
	return failover{contacts: make(map[int32]*contact), suspicions: make(map[int32]*suspicion)}
}

// Watched returns the brokers to which the shell keeps a connection, ascending. The shell reports every dial to Dialed.
func (c *Controller) Watched() []Peer { return slices.Clone(c.watched) }

// Endpoints returns the addresses of a registration, nil if it is gone.
func (c *Controller) Endpoints(p Peer) []zklayout.Endpoint {
	if k := c.contact(p); k != nil {
		return k.endpoints
	}
	return nil
}

func (c *Controller) contact(p Peer) *contact {
	if c.brokers[p.Broker] != p.Incarnation {
		return nil
	}
	return c.contacts[p.Broker]
}

// Dialed reports the outcome of a dial, and the time on a monotonic clock.
func (c *Controller) Dialed(p Peer, outcome Dial, nowMillis int64) {
	k := c.contact(p)
	if k == nil || !slices.Contains(c.watched, p) {
		return
	}
	c.stirred = true
	for _, s := range c.suspicions { // all of them: a dial of the suspect itself may take until it times out
		if !s.dialed {
			s.dialed, s.dialedAt = true, nowMillis
		}
		s.confirmed = nowMillis-s.dialedAt >= 2*RefuteMillis
	}
	switch outcome {
	case DialAccepted:
		k.refused, k.spent = 0, false
		k.shut = false
	case DialRefused:
		k.refused, k.shut = min(k.refused+1, refusedDials), true
	case DialFailed:
		k.refused = 0
	}
}

// Suspected reports whether this broker is taken for dead. The shell then gives the controller a moment to move
// partitions, and calls Refute.
func (c *Controller) Suspected() bool { return c.suspected(c.cfg.Broker) }

// Refute ends the suspicion of this broker, which may have no partition to fetch.
func (c *Controller) Refute() { c.refute(c.cfg.Broker) }

func (c *Controller) refute(broker int32) {
	if c.suspected(broker) {
		c.suspicions[broker].refuted = true
		c.brokerChanged(broker)
	}
}

// suspected reports whether a live broker, as it is registered now, is taken for dead.
func (c *Controller) suspected(broker int32) bool {
	s := c.suspicions[broker]
	return s != nil && !s.refuted && c.isLive(broker) && s.incarnation == c.brokers[broker]
}

// refuses reports whether a broker refuses this one's connections. Even if it is known to live, it is the last choice
// for a leader.
func (c *Controller) refuses(broker int32) bool {
	k := c.contacts[broker]
	return k != nil && k.refused >= refusedDials
}

// accuses reports whether this broker has reason for a new suspicion of another.
func (c *Controller) accuses(broker int32) bool {
	return c.refuses(broker) && !c.contacts[broker].spent && !c.isLeaving(broker) && !c.mayBeCutOff()
}

// mayBeCutOff reports whether a broker that has been suspected has not accepted this one again, and may be alive.
func (c *Controller) mayBeCutOff() bool {
	return slices.ContainsFunc(c.watched, func(p Peer) bool {
		dead := c.suspected(p.Broker) && c.suspicions[p.Broker].confirmed
		return c.contacts[p.Broker].shut && c.contacts[p.Broker].spent && !dead
	})
}

// noteElected follows the election of a controller, which shows that its broker is alive.
func (c *Controller) noteElected(broker int32) {
	if c.refuses(broker) {
		c.contacts[broker].spent = true
	}
}

// showSuspicion takes a suspicion's znode. One that cannot be read is deleted.
func (c *Controller) showSuspicion(broker int32, data []byte) error {
	v, err := zklayout.DecodeSuspicion(data)
	c.suspicions[broker] = &suspicion{incarnation: v.Incarnation, returned: make(map[TopicPartition]bool), refuted: err != nil}
	c.brokerChanged(broker)
	return err
}

// brokerChanged follows a change of a broker's registration or suspicion.
func (c *Controller) brokerChanged(broker int32) {
	c.stirred, c.setbacks = true, 0
	c.out.Watch = c.out.Watch || broker == c.cfg.Broker
	c.enqueueBroker(broker)
	c.diagnose()
}

// noteReturns looks for suspected brokers that a leader has let back into an ISR. The last fetch of a dead broker can
// do that once. A second return to the same ISR shows that the broker fetches again.
func (c *Controller) noteReturns(tp TopicPartition, before, now []int32) {
	for _, b := range now {
		if !c.role.Active || !c.suspected(b) || slices.Contains(before, b) {
			continue
		}
		s := c.suspicions[b]
		if s.returned[tp] {
			c.refute(b)
		}
		s.returned[tp] = true
	}
}

// planFailover decides which brokers to watch, and starts the next write about suspicions.
func (c *Controller) planFailover() {
	c.stirred = false
	c.watch()
	reading := c.blocked > 0
	for b, k := range c.contacts {
		k.spent = k.spent || c.suspected(b) || (c.Suspected() && c.refuses(b))
		reading = reading || c.reads[zklayout.SuspicionPath(b)] > 0
	}
	if !c.writing && c.setbacks < refusalsMax && c.planReport() {
		return
	}
	switch self := c.suspicions[c.cfg.Broker]; {
	case !c.standing || c.writing || reading || c.setbacks >= refusalsMax:
	case c.role.Active:
		c.planSuspicions()
	case self != nil && self.refuted:
		c.writing = true
		c.send("this broker is alive", pending{failover: true, ops: []zklayout.Op{zklayout.Delete(zklayout.SuspicionPath(c.cfg.Broker), zklayout.AnyVersion)}})
	case c.accuses(c.entry.Broker) && c.controls(c.entry.Broker):
		c.depose()
	case c.relieves():
		c.depose()
	}
}

// controls reports whether a live broker holds /controller, in the session of the registration that is known.
func (c *Controller) controls(b int32) bool {
	return c.hasEntry && c.entry.Epoch >= 0 && c.entryOwner == c.contacts[b].session
}

// watch updates Watched. It is empty while a live broker lacks the ability: that broker would not refute a suspicion,
// or honor one as the controller.
func (c *Controller) watch() {
	var peers []Peer
	for _, b := range slices.Sorted(maps.Keys(c.brokers)) {
		if !c.standing || !c.features[b].Failover || int64(c.seen[zklayout.IncarnationPath(b)].version) < c.brokers[b] {
			peers = nil
			break
		}
		if b != c.cfg.Broker {
			peers = append(peers, Peer{b, c.brokers[b]})
		}
	}
	for _, p := range c.watched {
		if k := c.contact(p); k != nil && !slices.Contains(peers, p) {
			k.refused = 0 // no dial keeps it up to date
		}
	}
	c.out.Watch = c.out.Watch || !slices.Equal(peers, c.watched)
	c.watched = peers
}

// planSuspicions records a new suspicion, and deletes those that are refuted or whose registration is gone.
func (c *Controller) planSuspicions() {
	write := pending{failover: true}
	var ops []zklayout.Op
	for _, p := range c.watched {
		if c.accuses(p.Broker) {
			write.accused, ops = append(write.accused, p), append(ops, c.accusation(p))
			break
		}
	}
	for _, b := range slices.Sorted(maps.Keys(c.suspicions)) {
		if path := zklayout.SuspicionPath(b); !c.suspected(b) && !c.accuses(b) && c.reads[path] == 0 {
			ops = append(ops, zklayout.Delete(path, c.seen[path].version))
		}
	}
	if len(ops) > 0 {
		c.writing = true
		c.emit(fmt.Sprintf("suspicions: %d new, %d over", len(write.accused), len(ops)-len(write.accused)), write, ops...)
	}
}

// accusation is the operation that records a suspicion.
func (c *Controller) accusation(p Peer) zklayout.Op {
	path, data := zklayout.SuspicionPath(p.Broker), zklayout.EncodeSuspicion(zklayout.Suspicion{Incarnation: p.Incarnation, By: c.cfg.Broker})
	if m, ok := c.seen[path]; ok {
		return zklayout.Set(path, data, m.version)
	}
	return zklayout.Create(path, data)
}

// depose replaces a controller that refuses connections or is sick. The multi raises the epoch from that controller's
// own, so it fences the controller, and only one of the brokers that try succeeds.
func (c *Controller) depose() {
	old := c.entry
	p := Peer{old.Broker, c.brokers[old.Broker]}
	e := zklayout.ControllerEntry{Broker: c.cfg.Broker, Timestamp: c.now, Epoch: old.Epoch + 1, EpochVersion: old.EpochVersion + 1}
	c.writing = true
	write := pending{failover: true, ops: []zklayout.Op{
		zklayout.Set(zklayout.ControllerEpochPath, zklayout.EncodeControllerEpoch(e.Epoch), old.EpochVersion),
		zklayout.Delete(zklayout.ControllerPath, zklayout.AnyVersion),
		zklayout.CreateEphemeral(zklayout.ControllerPath, zklayout.EncodeController(e)),
	}}
	if c.accuses(p.Broker) {
		write.accused, write.ops = []Peer{p}, append(write.ops, c.accusation(p))
	}
	c.send(fmt.Sprintf("replace controller %d", old.Broker), write)
}

// failoverDone takes the outcome of a write of planFailover. Other brokers write the same znodes, so they are read
// again even after a success.
func (c *Controller) failoverDone(write *pending, outcome zklayout.Outcome) {
	c.writing, c.stirred = false, true
	for _, op := range write.ops {
		if op.Type != zklayout.OpCheck {
			c.wantRead(op.Path)
		}
	}
	if outcome != zklayout.Committed {
		c.wantRead(zklayout.ControllerPath)
		if outcome == zklayout.Refused {
			c.setbacks++
		}
		return
	}
	for _, p := range write.accused {
		if k := c.contact(p); k != nil {
			k.spent = true
		}
		c.out.Suspected = append(c.out.Suspected, p.Broker)
	}
}
