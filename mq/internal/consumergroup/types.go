package consumergroup

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// Member epochs with a meaning of their own in a Heartbeat.
const (
	// JoinEpoch is that of a member that joins, or joins again because it was fenced: it has no partitions.
	JoinEpoch int32 = 0
	// LeaveEpoch is that of a member that leaves.
	LeaveEpoch int32 = -1
	// PauseEpoch is that of a static member that will be back before its session ends.
	PauseEpoch int32 = -2
)

// Config holds the limits of groups.
type Config struct {
	// MembersMax bounds the members of a group; 0: no bound.
	MembersMax int
	// SessionTimeout is how long a member may say nothing, in milliseconds.
	SessionTimeout int64
	// HeartbeatInterval is what members of large groups are told, in milliseconds; see Group.interval.
	HeartbeatInterval int64
	// Settings returns what is set for one group; nil: nothing is.
	Settings func(group string) Settings

	// classic has the limits of classic groups, which hold for members that choose their session timeout.
	classic group.Config
	// Share returns the limits of a share group.
	Share func(group string) ShareLimits
}

// full says that a group of so many members takes no other.
func (c *Config) full(members int) bool { return c.MembersMax > 0 && members >= c.MembersMax }

func (c *Config) fullMessage() string {
	return fmt.Sprintf("The group has %d members, which is all that group.max.size allows.", c.MembersMax)
}

// Settings take the place of Config's values in one group, where they are not 0.
type Settings struct {
	SessionTimeout, HeartbeatInterval int64
}

// Topics are the topics of the cluster at one moment. The value does not change, and is comparable.
type Topics interface {
	// Topic returns a topic's id and how many partitions it has; false if there is none of this name.
	Topic(name string) (id layout.ID, partitions int, ok bool)
	// TopicNames returns the names of all topics, ascending.
	TopicNames() []string
}

// Partition is a partition of a topic.
type Partition struct {
	Topic layout.ID
	Index int32
}

func (p Partition) compare(q Partition) int {
	return cmp.Or(bytes.Compare(p.Topic[:], q.Topic[:]), cmp.Compare(p.Index, q.Index))
}

// Heartbeat is a ConsumerGroupHeartbeat request. The group keeps its slices.
type Heartbeat struct {
	// Token names the request in the reply.
	Token fsm.Token
	// MemberID is empty for a newcomer that wants an id: it gets NewMemberID, which the caller draws.
	MemberID, NewMemberID string
	Epoch                 int32
	// InstanceID is the static member's id; empty means dynamic.
	InstanceID           string
	ClientID, ClientHost string
	// SessionTimeout is the one that the member asks for when it joins, in milliseconds; 0: none.
	SessionTimeout int64
	// RebalanceTimeout is how long the member may take to give partitions back, in milliseconds. What follows is nil, and this is -1, where the
	// member has nothing new to say.
	RebalanceTimeout int64
	Rack             *string
	// Topics are the names that it subscribes to, Regex is for those that it does not know by name. A member may have both.
	Topics   []string
	Regex    *string
	Assignor *string
	// Owned are the partitions that the member has.
	Owned []Partition
}

// whole says that the member has told everything, so that it is to be told everything.
func (hb *Heartbeat) whole() bool {
	return hb.Epoch == JoinEpoch || hb.RebalanceTimeout >= 0 && (hb.Topics != nil || hb.Regex != nil) && hb.Owned != nil
}

// Bytes is how much the member tells of itself.
func (hb *Heartbeat) Bytes() int64 {
	n := 0
	for _, t := range hb.Topics {
		n += len(t)
	}
	if hb.Regex != nil {
		n += len(*hb.Regex)
	}
	return int64(n)
}

// HeartbeatReply answers a Heartbeat.
type HeartbeatReply struct {
	Code kerr.Code
	// Message says more about Code, for people.
	Message  string
	MemberID string
	Epoch    int32
	// Interval is when the member is to send the next heartbeat, in milliseconds from now.
	Interval int64
	// SessionTimeout is how long the member may be silent, in milliseconds.
	SessionTimeout int64
	// Assignment is what the member may have, by topic and number; nil if it knows.
	Assignment []Partition
}

// refused is the reply to a heartbeat that changes nothing.
func refused(code kerr.Code, message string) HeartbeatReply {
	return HeartbeatReply{Code: code, Message: message}
}

// Description describes a group, as ConsumerGroupDescribe does.
type Description struct {
	Group string
	// State is Empty, Assigning, Reconciling or Stable.
	State string
	// Epoch is the group's, AssignmentEpoch that of the newest target assignment.
	Epoch, AssignmentEpoch int32
	Assignor               string
	Members                []MemberDescription
}

// MemberDescription describes one member.
type MemberDescription struct {
	MemberID, InstanceID, Rack, ClientID, ClientHost string
	Epoch                                            int32
	Topics                                           []string
	Regex                                            string
	// Assigned is what the member may have or has yet to give back, Target what it is to have.
	Assigned, Target []Partition
	// Classic says that the member uses the classic protocol.
	Classic bool
}
