package groupsim

import (
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// client is a consumer. It has one request in flight at most.
type client struct {
	w            *world
	usesKIP848   bool // of KIP-848
	id, instance string
	epoch        int32 // or generation
	// positions are those of the partitions that it has; assigned is what it was last told to have.
	positions map[int32]int64
	assigned  []int32
	// rejoin says that a classic member is to join; partitionsAssigned is how many partitions it has
	// assigned as the leader, or -1 if another rebalance is due.
	rejoin             bool
	partitionsAssigned int32
	// After sessionSafeUntil the session may have expired, and the client goes on as a zombie would.
	lastSentAt, sessionSafeUntil, nextStall time.Duration
	retiring, dead                          bool
}

// spawn starts a client, which takes the place of a static member if it is given an instance id.
func (w *world) spawn(instance string) {
	c := &client{w: w, usesKIP848: w.spawnKIP848, rejoin: !w.spawnKIP848, instance: instance, positions: map[int32]int64{}}
	if c.usesKIP848 {
		c.id = w.newID()
	}
	if instance == "" && sim.Chance(w.rng, 0.1) {
		c.instance = w.newID()
	}
	w.clients = append(w.clients, c)
	c.scheduleStep()
}

// end stops the client, and starts another.
func (c *client) end() {
	c.w.engine.Tracef("%s ends", c.id)
	c.dead = true
	if !c.w.faultFree && sim.Chance(c.w.rng, 0.3) {
		c.instance = "" // it never comes back
	}
	c.w.clients = slices.DeleteFunc(c.w.clients, func(o *client) bool { return o == c })
	if !c.w.ending {
		c.w.spawn(c.instance)
	}
}

func (c *client) after(d time.Duration, fn func()) {
	c.w.engine.After(d, func() {
		if !c.dead {
			fn()
		}
	})
}

// scheduleStep runs the client's next step after a random pause.
func (c *client) scheduleStep() {
	c.after(c.nextStall+time.Duration(c.w.rng.Int64N(int64(300*time.Millisecond))), c.step)
	c.nextStall = 0
}

func (c *client) owned() []int32 { return slices.Sorted(maps.Keys(c.positions)) }

// consumes says that the client has a partition, and a right to it.
func (c *client) consumes(p int32) bool {
	_, has := c.positions[p]
	return has && c.w.engine.Now() < c.sessionSafeUntil
}

// step consumes, and sends whichever request is next.
func (c *client) step() {
	c.consume()
	if c.retiring || (c.rejoin && !c.w.cooperative) {
		c.assigned = nil
	}
	revoked := func(p int32) bool { return !slices.Contains(c.assigned, p) }
	next := c.classicHeartbeat
	switch {
	case slices.ContainsFunc(c.owned(), revoked):
		c.commit(func() {
			maps.DeleteFunc(c.positions, func(p int32, _ int64) bool { return revoked(p) })
			c.rejoin = !c.usesKIP848
			c.step()
		})
		return
	case c.retiring:
		next = c.leave
	case c.usesKIP848:
		next = c.heartbeat
	case c.rejoin:
		next = c.join
	}
	if len(c.positions) > 0 && sim.Chance(c.w.rng, 0.3) {
		c.commit(next)
	} else {
		next()
	}
}

// consume takes a record of each partition.
func (c *client) consume() {
	w := c.w
	for _, p := range c.owned() {
		at := c.positions[p]
		switch {
		case w.faultFree && at != w.delivered[p]:
			w.failf("without any fault %s gets offset %d of partition %d, want %d", c.id, at, p, w.delivered[p])
		case !c.consumes(p):
		case at < w.committed[p]:
			w.failf("%s gets offset %d of partition %d, though %d is committed", c.id, at, p, w.committed[p])
		case slices.ContainsFunc(w.clients, func(o *client) bool { return o != c && o.consumes(p) }):
			w.failf("partition %d has another consumer besides %s", p, c.id)
		}
		c.positions[p], w.delivered[p] = at+1, at+1
	}
}

// commit commits the positions, and goes on whatever the response is.
func (c *client) commit(then func()) {
	w := c.w
	req := classicgroup.Commit{Group: name, Member: c.id, Instance: c.instance, Generation: c.epoch, KnowsMemberEpochs: c.usesKIP848}
	for _, p := range c.owned() {
		req.Offsets = append(req.Offsets, classicgroup.OffsetCommit{Topic: name, Partition: p, Offset: classicgroup.Offset{Offset: c.positions[p]}})
	}
	call(c, func(t fsm.Token) { w.coordinator.Commit(w.now(), t, req) }, func(code kerr.Code) {
		if code != kerr.None {
			w.engine.Mark("commit refused")
			req.Offsets = nil
		}
		for _, o := range req.Offsets {
			w.committed[o.Partition] = max(w.committed[o.Partition], o.Offset.Offset)
		}
		then()
	})
}

// onConfirmed extends the session, and takes the assigned partitions whose offsets are stable.
func (c *client) onConfirmed() {
	c.sessionSafeUntil = c.lastSentAt + sessionTimeout - 100*time.Millisecond // classic groups read the clock at ticks only
	for _, p := range c.assigned {
		if _, has := c.positions[p]; has {
			continue
		}
		if o := c.w.coordinator.Committed(name, []classicgroup.TopicPartition{{Topic: name, Partition: p}}, true)[0]; !o.Unstable {
			c.positions[p] = o.Offset.Offset
		}
	}
}

// onError handles the error code of a response.
func (c *client) onError(code kerr.Code) {
	switch code {
	case kerr.UnknownMemberID, kerr.FencedInstanceID, kerr.FencedMemberEpoch, kerr.IllegalGeneration, kerr.GroupIDNotFound:
		c.w.engine.Count("partitions lost", uint64(len(c.positions)))
		clear(c.positions)
		c.epoch, c.assigned, c.rejoin = 0, nil, !c.usesKIP848
		if !c.usesKIP848 && code != kerr.IllegalGeneration {
			c.id = ""
		}
	case kerr.RebalanceInProgress:
		c.rejoin = true
	case kerr.UnreleasedInstanceID, kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress:
	default:
		c.w.failf("%s is told %v", c.id, code)
	}
	c.scheduleStep()
}

// sendHeartbeat sends a heartbeat of KIP-848.
func (c *client) sendHeartbeat(epoch int32, done func(consumergroup.HeartbeatReply)) {
	hb := consumergroup.Heartbeat{
		MemberID: c.id, InstanceID: c.instance, Epoch: epoch, ClientID: c.w.padding, ClientHost: c.w.padding, RebalanceTimeout: rebalanceTimeout.Milliseconds(),
		Topics: []string{name}, Owned: []consumergroup.Partition{},
	}
	for _, p := range c.owned() {
		hb.Owned = append(hb.Owned, consumergroup.Partition{Topic: topicID, Index: p})
	}
	call(c, func(t fsm.Token) { hb.Token = t; c.w.coordinator.ConsumerHeartbeat(c.w.now(), name, hb) }, done)
}

func (c *client) heartbeat() {
	c.sendHeartbeat(c.epoch, func(r consumergroup.HeartbeatReply) {
		if r.Code != kerr.None {
			c.onError(r.Code)
			return
		}
		if r.Epoch < max(c.epoch, 1) {
			c.w.failf("the epoch of %s goes from %d to %d", c.id, c.epoch, r.Epoch)
		}
		c.epoch, c.assigned = r.Epoch, nil
		for _, p := range r.Assignment {
			c.assigned = append(c.assigned, p.Index)
		}
		c.onConfirmed()
		c.scheduleStep()
	})
}

// leave ends a client that has no partitions.
func (c *client) leave() {
	w := c.w
	switch {
	case c.usesKIP848 && c.instance != "":
		c.sendHeartbeat(consumergroup.PauseEpoch, func(consumergroup.HeartbeatReply) { c.end() })
	case c.usesKIP848:
		c.sendHeartbeat(consumergroup.LeaveEpoch, func(consumergroup.HeartbeatReply) { c.end() })
	case c.instance != "":
		c.end()
	default:
		call(c, func(t fsm.Token) {
			w.respond(t, w.coordinator.Leave(w.now(), name, []classicgroup.Leaver{{MemberID: c.id}}))
		}, func([]kerr.Code) { c.end() })
	}
}
