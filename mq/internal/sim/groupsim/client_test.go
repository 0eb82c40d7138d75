package groupsim

import (
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// client is a consumer. It has one request in flight at most.
type client struct {
	w            *world
	modern       bool // of KIP-848
	id, instance string
	epoch        int32 // or generation
	// positions are those of the partitions that it has; assigned is what it was last told to have.
	positions map[int32]int64
	assigned  []int32
	// rejoin says that a classic member is to join; divided is how many partitions it has divided as the leader, -1 if
	// another round is due.
	rejoin  bool
	divided int32
	// sent is when the last request left. Until lease the session certainly lasts; afterwards the client goes on as a
	// zombie would.
	sent, lease, stall time.Duration
	retiring, dead     bool
}

// spawn starts a client, which takes the place of a static member if it is given an instance id.
func (w *world) spawn(instance string) {
	c := &client{w: w, modern: w.modern, rejoin: !w.modern, instance: instance, positions: map[int32]int64{}}
	if c.modern {
		c.id = w.newID()
	}
	if instance == "" && sim.Chance(w.r, 0.1) {
		c.instance = w.newID()
	}
	w.clients = append(w.clients, c)
	c.pause()
}

// end stops the client, and starts another.
func (c *client) end() {
	c.w.e.Tracef("%s ends", c.id)
	c.dead = true
	if !c.w.gentle && sim.Chance(c.w.r, 0.3) {
		c.instance = "" // it never comes back
	}
	c.w.clients = slices.DeleteFunc(c.w.clients, func(o *client) bool { return o == c })
	if !c.w.ending {
		c.w.spawn(c.instance)
	}
}

func (c *client) after(d time.Duration, fn func()) {
	c.w.e.After(d, func() {
		if !c.dead {
			fn()
		}
	})
}

// pause has the next turn come later.
func (c *client) pause() {
	c.after(c.stall+time.Duration(c.w.r.Int64N(int64(300*time.Millisecond))), c.turn)
	c.stall = 0
}

func (c *client) owned() []int32 { return slices.Sorted(maps.Keys(c.positions)) }

// consumes says that the client has a partition, and a right to it.
func (c *client) consumes(p int32) bool {
	_, has := c.positions[p]
	return has && c.w.e.Now() < c.lease
}

// turn consumes, and sends whichever request is next.
func (c *client) turn() {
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
			c.rejoin = !c.modern
			c.turn()
		})
		return
	case c.retiring:
		next = c.leave
	case c.modern:
		next = c.heartbeat
	case c.rejoin:
		next = c.join
	}
	if len(c.positions) > 0 && sim.Chance(c.w.r, 0.3) {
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
		case w.gentle && at != w.delivered[p]:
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
	req := classicgroup.Commit{Group: name, Member: c.id, Instance: c.instance, Generation: c.epoch, Epochs: c.modern}
	for _, p := range c.owned() {
		req.Offsets = append(req.Offsets, classicgroup.OffsetCommit{TopicPartition: classicgroup.TopicPartition{Topic: name, Partition: p}, Offset: classicgroup.Offset{Offset: c.positions[p]}})
	}
	call(c, func(t fsm.Token) { w.m.Commit(w.now(), t, req) }, func(code kerr.Code) {
		if code != kerr.None {
			w.e.Mark("commit refused")
			req.Offsets = nil
		}
		for _, o := range req.Offsets {
			w.committed[o.Partition] = max(w.committed[o.Partition], o.Offset.Offset)
		}
		then()
	})
}

// confirmed renews the lease, and takes the assigned partitions whose offsets are stable.
func (c *client) confirmed() {
	c.lease = c.sent + session - 100*time.Millisecond // classic groups read the clock at ticks only
	for _, p := range c.assigned {
		if _, has := c.positions[p]; has {
			continue
		}
		if o := c.w.m.Committed(name, []classicgroup.TopicPartition{{Topic: name, Partition: p}}, true)[0]; !o.Unstable {
			c.positions[p] = o.Offset.Offset
		}
	}
}

// refused takes an error.
func (c *client) refused(code kerr.Code) {
	switch code {
	case kerr.UnknownMemberID, kerr.FencedInstanceID, kerr.FencedMemberEpoch, kerr.IllegalGeneration, kerr.GroupIDNotFound:
		c.w.e.Count("partitions lost", uint64(len(c.positions)))
		clear(c.positions)
		c.epoch, c.assigned, c.rejoin = 0, nil, !c.modern
		if !c.modern && code != kerr.IllegalGeneration {
			c.id = ""
		}
	case kerr.RebalanceInProgress:
		c.rejoin = true
	case kerr.UnreleasedInstanceID, kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress:
	default:
		c.w.failf("%s is told %v", c.id, code)
	}
	c.pause()
}

// beat sends a heartbeat of KIP-848.
func (c *client) beat(epoch int32, done func(consumergroup.HeartbeatReply)) {
	hb := consumergroup.Heartbeat{
		MemberID: c.id, InstanceID: c.instance, Epoch: epoch, ClientID: c.w.padding, ClientHost: c.w.padding, RebalanceTimeout: rebalance.Milliseconds(),
		Topics: []string{name}, Owned: []consumergroup.Partition{},
	}
	for _, p := range c.owned() {
		hb.Owned = append(hb.Owned, consumergroup.Partition{Topic: topicID, Index: p})
	}
	call(c, func(t fsm.Token) { hb.Token = t; c.w.m.ConsumerHeartbeat(c.w.now(), name, hb) }, done)
}

func (c *client) heartbeat() {
	c.beat(c.epoch, func(r consumergroup.HeartbeatReply) {
		if r.Code != kerr.None {
			c.refused(r.Code)
			return
		}
		if r.Epoch < max(c.epoch, 1) {
			c.w.failf("the epoch of %s goes from %d to %d", c.id, c.epoch, r.Epoch)
		}
		c.epoch, c.assigned = r.Epoch, nil
		for _, p := range r.Assignment {
			c.assigned = append(c.assigned, p.Index)
		}
		c.confirmed()
		c.pause()
	})
}

// leave ends a client that has no partitions.
func (c *client) leave() {
	w := c.w
	switch {
	case c.modern && c.instance != "":
		c.beat(consumergroup.PauseEpoch, func(consumergroup.HeartbeatReply) { c.end() })
	case c.modern:
		c.beat(consumergroup.LeaveEpoch, func(consumergroup.HeartbeatReply) { c.end() })
	case c.instance != "":
		c.end()
	default:
		call(c, func(t fsm.Token) { w.answer(t, w.m.Leave(w.now(), name, []classicgroup.Leaver{{MemberID: c.id}})) }, func([]kerr.Code) { c.end() })
	}
}
