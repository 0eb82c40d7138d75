package controller

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A killed process keeps its registration until its session ends, but its address refuses connections at once. This
// file uses that to fail over early. It runs on every broker: each has a Controller, of which the elected one is
// role.Active.
//
//  1. Every broker keeps a connection to every other (Watched), and reports each dial (Dialed).
//  2. The controller suspects a broker that refuses it twice in a row (planSuspicions). That broker loses the
//     partitions that other in-sync replicas can take over.
//  3. If it is the controller that refuses, the refused broker suspects and replaces it (replaceController).
//  4. A suspected broker that is alive refutes the suspicion (Refute, noteISRRejoins).
//
// So a suspicion may be wrong. That is safe: the elections are clean ones, fenced by leader epoch and controller epoch.
// Step 3 also replaces a "sick" controller: one that runs, but whose disk or links fail, by the brokers' reports.

// dialsToSuspect is how many dials in a row must be refused.
const dialsToSuspect = 2

// RefuteMillis is how long a suspected broker that is alive waits before it refutes. Others cannot connect to it, so
// its partitions should move first. A suspicion that lasts twice as long is "confirmed": the broker counts as dead.
const RefuteMillis = 1000

// Peer is one registration of a broker.
type Peer struct {
	Broker      int32
	Incarnation int64 // numbers the broker's registrations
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

	failoverDirty         bool // planFailover must run again
	writingFailover       bool // a write of planFailover is in flight
	refusedFailoverWrites int  // multis that ZooKeeper has rejected, since a broker or a suspicion last changed
}

// contact holds a broker's registration and the results of dialing that broker.
type contact struct {
	endpoints []zklayout.Endpoint
	session   int64

	// An accepted dial clears the three fields below.
	refusedInARow      int  // dialsToSuspect of them cause a suspicion; DialFailed clears it too
	refusedSinceAccept bool // some dial was refused; DialFailed does not clear it
	// refusalsIgnored prevents flapping and mutual accusations: the contact's refusals cause no new suspicion once
	//   - any broker has suspected the contact (planFailover, failoverDone);
	//   - the contact has won an election although it refuses this broker (noteElected); or
	//   - it refuses while this broker is suspected itself, which points to a fault of the network (planFailover).
	refusalsIgnored bool
}

// suspicion is a znode below /brokers/suspicions. It holds until the suspected registration ends, or the broker refutes
// it. The controller has no clock, so Dialed, which is given the time, measures its age and confirms it.
type suspicion struct {
	incarnation int64
	returned    map[TopicPartition]bool // the ISRs that the suspected broker has rejoined
	refuted     bool                    // the znode is to be deleted
	aging       bool                    // agingSince is set
	agingSince  int64                   // the time of this broker's first dial after it saw the suspicion
	confirmed   bool                    // the time for a refutation has passed
}

func newFailover() failover {
	return failover{contacts: make(map[int32]*contact), suspicions: make(map[int32]*suspicion)}
}

// Watched returns the brokers to which the caller keeps a connection, ascending. The caller reports every dial to
// Dialed.
func (c *Controller) Watched() []Peer { return slices.Clone(c.watched) }

// Endpoints returns the addresses of a registration, nil if it is gone.
func (c *Controller) Endpoints(p Peer) []zklayout.Endpoint {
	if k := c.contact(p); k != nil {
		return k.endpoints
	}
	return nil
}

func (c *Controller) contact(p Peer) *contact {
	if c.liveIncarnations[p.Broker] != p.Incarnation {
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
	c.failoverDirty = true
	for _, s := range c.suspicions { // any dial ages all suspicions, since a dial of the suspected broker itself may hang
		if !s.aging {
			s.aging = true
			s.agingSince = nowMillis
		}
		s.confirmed = nowMillis-s.agingSince >= 2*RefuteMillis
	}
	switch outcome {
	case DialAccepted:
		k.refusedInARow = 0
		k.refusalsIgnored = false
		k.refusedSinceAccept = false
	case DialRefused:
		k.refusedInARow = min(k.refusedInARow+1, dialsToSuspect)
		k.refusedSinceAccept = true
	case DialFailed:
		k.refusedInARow = 0
	}
}

// Suspected reports whether this broker is taken for dead. The caller then gives the controller a moment to move
// partitions, and calls Refute.
func (c *Controller) Suspected() bool { return c.suspected(c.cfg.Broker) }

// Refute ends the suspicion of this broker. Rejoining ISRs would end it too, but the broker may have no replicas.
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
	open := s != nil && !s.refuted
	return open && c.isLive(broker) && s.incarnation == c.liveIncarnations[broker]
}

// refusesConnections reports whether a broker refuses this broker's connections. Such a broker is the last choice for a
// leader, even if it is known to be alive.
func (c *Controller) refusesConnections(broker int32) bool {
	k := c.contacts[broker]
	return k != nil && k.refusedInARow >= dialsToSuspect
}

// shouldSuspect reports whether this broker has reason for a new suspicion of another.
func (c *Controller) shouldSuspect(broker int32) bool {
	suspicious := c.refusesConnections(broker) && !c.contacts[broker].refusalsIgnored
	return suspicious && !c.isShuttingDown(broker) && !c.mayBeCutOff()
}

// mayBeCutOff reports whether a firewall may be making all others refuse this broker. If it suspected them all, it
// would be the only member of every ISR, and nobody could take over from it. So it raises one suspicion at a time. Say
// brokers 2 and 3 both refuse. It suspects 2, which sets refusalsIgnored for 2. It may suspect 3 only when 2 has
// accepted a connection again, or the suspicion of 2 is confirmed.
func (c *Controller) mayBeCutOff() bool {
	return slices.ContainsFunc(c.watched, func(p Peer) bool {
		k := c.contacts[p.Broker]
		provedDead := c.suspected(p.Broker) && c.suspicions[p.Broker].confirmed
		return k.refusalsIgnored && k.refusedSinceAccept && !provedDead
	})
}

// noteElected records that a broker was elected controller, which proves it alive despite any refusals.
func (c *Controller) noteElected(broker int32) {
	if c.refusesConnections(broker) {
		c.contacts[broker].refusalsIgnored = true
	}
}

// recordSuspicion records a suspicion's znode. An undecodable suspicion counts as refuted, so it will be deleted.
func (c *Controller) recordSuspicion(broker int32, data []byte) error {
	v, err := zklayout.DecodeSuspicion(data)
	c.suspicions[broker] = &suspicion{incarnation: v.Incarnation, returned: make(map[TopicPartition]bool), refuted: err != nil}
	c.brokerChanged(broker)
	return err
}

// brokerChanged schedules the planning that is needed after a change of a broker's registration or suspicion.
func (c *Controller) brokerChanged(broker int32) {
	c.failoverDirty = true
	c.refusedFailoverWrites = 0
	c.out.Watch = c.out.Watch || broker == c.cfg.Broker // tells the caller to look at Suspected again
	c.enqueueBroker(broker)
	c.diagnose() // decides again which brokers are sick
}

// noteISRRejoins refutes the suspicion of a broker that a leader has let back into the same ISR twice. One return
// proves nothing, because the last fetch of a dead broker can cause it.
func (c *Controller) noteISRRejoins(tp TopicPartition, before, now []int32) {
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

// planFailover decides which brokers to watch, and whose refusals to ignore. It then starts the first of these writes
// that is due:
//
//  1. Any broker publishes the faults of its disk and links (planReport).
//  2. The controller adds and deletes suspicions.
//  3. Any other broker deletes the suspicion of itself, once it has refuted that.
//  4. Any other broker replaces a controller that refuses connections or is sick.
func (c *Controller) planFailover() {
	c.failoverDirty = false
	c.updateWatched()
	for b, k := range c.contacts {
		networkAtFault := c.Suspected() && c.refusesConnections(b)
		k.refusalsIgnored = k.refusalsIgnored || c.suspected(b) || networkAtFault
	}

	if c.writingFailover || c.refusedFailoverWrites >= refusalsMax {
		return // failoverDone, or the next change of a broker, triggers another plan
	}
	if started := c.planReport(); started {
		return
	}
	if !c.candidate || c.failoverAwaitsRead() { // a broker is a candidate between Start and Stop
		return // Start, or the end of the read, triggers another plan
	}

	switch self := c.suspicions[c.cfg.Broker]; {
	case c.role.Active:
		c.planSuspicions()
	case self != nil && self.refuted:
		c.writingFailover = true
		refutation := zklayout.Delete(zklayout.SuspicionPath(c.cfg.Broker), zklayout.AnyVersion)
		// Unfenced means without a check of the controller's epoch, which this broker does not own.
		c.writeUnfenced("this broker is alive", pendingWrite{failover: true, ops: []zklayout.Op{refutation}})
	case c.shouldSuspect(c.controllerZnode.Broker) && c.isController(c.controllerZnode.Broker):
		c.replaceController()
	case c.shouldReplaceSick():
		c.replaceController()
	}
}

// failoverAwaitsRead reports whether the controller's znodes, or the suspicion of a live broker, are being read.
func (c *Controller) failoverAwaitsRead() bool {
	for b := range c.contacts {
		if c.pendingReads[zklayout.SuspicionPath(b)] {
			return true
		}
	}
	return c.controllerReads > 0
}

// isController reports whether a live broker holds /controller, in the session of its current registration. An entry
// that Apache Kafka wrote has the epoch -1, and does not count.
func (c *Controller) isController(b int32) bool {
	return c.hasController && c.controllerZnode.Epoch >= 0 && c.controllerSession == c.contacts[b].session
}

// updateWatched updates the list that Watched returns. The list is empty while any live broker lacks the Failover
// feature, because that broker would neither refute a suspicion nor honor one as the controller.
func (c *Controller) updateWatched() {
	var peers []Peer
	for _, b := range slices.Sorted(maps.Keys(c.liveIncarnations)) {
		// Each registration writes its features to the incarnation znode, whose data version is the incarnation.
		featuresStale := int64(c.znodeVersions[zklayout.IncarnationPath(b)].version) < c.liveIncarnations[b]
		if !c.candidate || !c.features[b].Failover || featuresStale {
			peers = nil
			break
		}
		if b != c.cfg.Broker {
			peers = append(peers, Peer{b, c.liveIncarnations[b]})
		}
	}
	for _, p := range c.watched {
		if k := c.contact(p); k != nil && !slices.Contains(peers, p) {
			k.refusedInARow = 0 // without dials the count would go stale
		}
	}
	c.out.Watch = c.out.Watch || !slices.Equal(peers, c.watched)
	c.watched = peers
}

// planSuspicions records a new suspicion, and deletes those that are refuted or whose registration is gone.
func (c *Controller) planSuspicions() {
	write := pendingWrite{failover: true}
	var ops []zklayout.Op
	for _, p := range c.watched {
		if c.shouldSuspect(p.Broker) {
			write.suspects = []Peer{p}
			ops = append(ops, c.suspicionOp(p))
			break
		}
	}
	for _, b := range slices.Sorted(maps.Keys(c.suspicions)) {
		// If the broker is to be suspected anew, its znode stays for suspicionOp to overwrite.
		if path := zklayout.SuspicionPath(b); !c.suspected(b) && !c.shouldSuspect(b) && !c.pendingReads[path] {
			ops = append(ops, zklayout.Delete(path, c.znodeVersions[path].version))
		}
	}
	if len(ops) > 0 {
		c.writingFailover = true
		c.writeFenced(fmt.Sprintf("suspicions: %d new, %d over", len(write.suspects), len(ops)-len(write.suspects)), write, ops...)
	}
}

func (c *Controller) suspicionOp(p Peer) zklayout.Op {
	path := zklayout.SuspicionPath(p.Broker)
	data := zklayout.EncodeSuspicion(zklayout.Suspicion{Incarnation: p.Incarnation, By: c.cfg.Broker})
	if m, ok := c.znodeVersions[path]; ok {
		return zklayout.Set(path, data, m.version)
	}
	return zklayout.Create(path, data)
}

// replaceController replaces a controller that refuses connections or is sick. The multi raises the epoch from that
// controller's own, so it fences the controller, and only one of the brokers that try succeeds.
func (c *Controller) replaceController() {
	old := c.controllerZnode
	p := Peer{old.Broker, c.liveIncarnations[old.Broker]}
	e := zklayout.ControllerEntry{Broker: c.cfg.Broker, Timestamp: c.now, Epoch: old.Epoch + 1, EpochVersion: old.EpochVersion + 1}
	c.writingFailover = true
	write := pendingWrite{failover: true, ops: []zklayout.Op{
		zklayout.Set(zklayout.ControllerEpochPath, zklayout.EncodeControllerEpoch(e.Epoch), old.EpochVersion),
		zklayout.Delete(zklayout.ControllerPath, zklayout.AnyVersion),
		zklayout.CreateEphemeral(zklayout.ControllerPath, zklayout.EncodeController(e)),
	}}
	if c.shouldSuspect(p.Broker) {
		write.suspects = []Peer{p}
		write.ops = append(write.ops, c.suspicionOp(p))
	}
	c.writeUnfenced(fmt.Sprintf("replace controller %d", old.Broker), write)
}

// failoverDone takes the outcome of a write of planFailover. Other brokers write the same znodes, so they are read
// again even after a success.
func (c *Controller) failoverDone(write *pendingWrite, outcome zklayout.Outcome) {
	c.writingFailover = false
	c.failoverDirty = true
	for _, op := range write.ops {
		if op.Type != zklayout.OpCheck {
			c.reread(op.Path)
		}
	}
	if outcome != zklayout.Committed {
		c.reread(zklayout.ControllerPath)
		if outcome == zklayout.Refused {
			c.refusedFailoverWrites++
		}
		return
	}
	for _, p := range write.suspects {
		if k := c.contact(p); k != nil {
			k.refusalsIgnored = true
		}
		c.out.Suspected = append(c.out.Suspected, p.Broker)
	}
}
