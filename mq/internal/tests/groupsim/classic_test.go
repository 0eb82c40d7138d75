package groupsim

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file has a simulated consumer's side of the classic group protocol: JoinGroup, SyncGroup and Heartbeat.

func (c *client) classicHeartbeat() {
	w := c.w
	call(c, func(t fsm.Token) { w.respond(t, w.coordinator.Heartbeat(w.now(), name, c.id, c.instance, c.epoch)) }, func(code kerr.Code) {
		if code != kerr.None {
			c.onError(code)
			return
		}
		c.onConfirmed()
		c.rejoin = c.partitionsAssigned != 0 && c.partitionsAssigned != w.topic.partitions
		c.scheduleStep()
	})
}

func (c *client) join() {
	w := c.w
	c.assigned = c.owned()
	sub := kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{name}, OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: name, Partitions: c.owned()}}}
	j := classicgroup.Join{
		MemberID: c.id, InstanceID: c.instance, NewMemberID: w.newID(), RequireKnownMemberID: true, SkipsAssignment: true, ClientID: w.padding,
		SessionTimeout: sessionTimeout.Milliseconds(), RebalanceTimeout: rebalanceTimeout.Milliseconds(), ProtocolType: "consumer",
		ClientHost: w.padding, Protocols: []classicgroup.Protocol{{Name: "sim", Metadata: sub.AppendTo(nil)}},
	}
	call(c, func(t fsm.Token) { j.Token = t; w.coordinator.Join(w.now(), name, j) }, func(r classicgroup.JoinReply) {
		switch r.Code {
		case kerr.MemberIDRequired:
			c.id = r.MemberID
			c.join()
		case kerr.None:
			c.id, c.epoch = r.MemberID, r.Generation
			c.sync(&r)
		default:
			c.onError(r.Code)
		}
	})
}

func (c *client) sync(joined *classicgroup.JoinReply) {
	w := c.w
	s := classicgroup.Sync{MemberID: c.id, InstanceID: c.instance, Generation: c.epoch}
	c.partitionsAssigned = 0
	switch {
	case joined.SkipAssignment:
		c.partitionsAssigned = -1 // the leader does not know the assignment, and rejoins to make a new one
	case joined.Leader == c.id:
		s.Assignments = c.assignPartitions(joined.Members)
	}
	call(c, func(t fsm.Token) { s.Token = t; w.coordinator.Sync(w.now(), name, s) }, func(r classicgroup.SyncReply) {
		if r.Code != kerr.None {
			c.onError(r.Code)
			return
		}
		var a kmsg.ConsumerMemberAssignment
		if err := a.ReadFrom(r.Assignment); err != nil {
			w.failf("the assignment of %s: %v", c.id, err)
		}
		c.assigned, c.rejoin = nil, false
		for _, t := range a.Topics {
			c.assigned = t.Partitions
		}
		c.onConfirmed()
		c.scheduleStep()
	})
}

// assignPartitions assigns the partitions in turn, as the group's leader. A partition that another member still owns
// stays unassigned until the next rebalance (KIP-429).
func (c *client) assignPartitions(members []classicgroup.JoinedMember) (out []classicgroup.Assignment) {
	c.partitionsAssigned = c.w.topic.partitions
	owned := make([][]int32, len(members))
	for i, m := range members {
		var sub kmsg.ConsumerMemberMetadata
		if err := sub.ReadFrom(m.Metadata); err != nil {
			c.w.failf("the subscription of %s: %v", m.MemberID, err)
			return nil
		}
		owned[i] = sub.OwnedPartitions[0].Partitions
	}
	taken := slices.Concat(owned...)
	for i, m := range members {
		t := kmsg.ConsumerMemberAssignmentTopic{Topic: name}
		for p := int32(i); p < c.w.topic.partitions; p += int32(len(members)) {
			if slices.Contains(owned[i], p) || !slices.Contains(taken, p) {
				t.Partitions = append(t.Partitions, p)
			} else {
				c.partitionsAssigned = -1
			}
		}
		a := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{t}}
		out = append(out, classicgroup.Assignment{MemberID: m.MemberID, Data: a.AppendTo(nil)})
	}
	return out
}
