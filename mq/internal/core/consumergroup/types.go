package consumergroup

import (
	"bytes"
	"cmp"
	"fmt"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Member epochs with a special meaning in a Heartbeat.
const (
	// JoinEpoch is sent by a member that joins, or rejoins after being fenced. It has no partitions.
	JoinEpoch int32 = 0
	// LeaveEpoch is sent by a member that leaves.
	LeaveEpoch int32 = -1
	// PauseEpoch is sent by a static member that will be back before its session ends.
	PauseEpoch int32 = -2
)

// Config holds the limits of groups.
type Config struct {
	// MembersMax bounds the members of a group; 0: no bound.
	MembersMax int
	// SessionTimeout is how long a member may go without a heartbeat, in milliseconds.
	SessionTimeout int64
	// SessionTimeoutMin and SessionTimeoutMax bound the timeout of a member that chooses its own; 0: no bound.
	SessionTimeoutMin, SessionTimeoutMax int64
	// HeartbeatInterval is the time between two heartbeats, in milliseconds. Small groups get a shorter interval.
	HeartbeatInterval int64
	// HeartbeatIntervalMin bounds the shorter interval of small groups.
	HeartbeatIntervalMin int64
	// Settings returns one group's overrides. Nil: there are none.
	Settings func(group string) Settings
	// OnOverdue is told of a member that has stopped its heartbeats but still holds partitions. It may be nil.
	OnOverdue func(Overdue)

	// classic holds the limits of classic groups, which also apply to members that choose their session timeout.
	classic  classicgroup.Config
	calendar *fsm.Calendar // of the Groups; nil for a Group by itself
	// Share returns the limits of a share group.
	Share func(group string) ShareLimits
}

// date converts the group's monotonic time to the wall-clock time that records store.
func (c *Config) date(now int64) int64 {
	if c.calendar == nil {
		return now
	}
	return c.calendar.Date(now)
}

// allowsSession reports whether a member may ask for a session timeout. A timeout that only classic groups allow is
// accepted and later clamped, so that narrower bounds do not lock out running consumers.
func (c *Config) allowsSession(timeout int64) bool {
	return c.classic.AllowsSession(timeout) || (timeout >= c.SessionTimeoutMin && timeout <= c.SessionTimeoutMax)
}

// clampSessionTimeout clamps a requested session timeout to the bounds. It returns 0 if none was requested.
func (c *Config) clampSessionTimeout(timeout int64) int64 {
	if timeout == 0 {
		return 0
	}
	return min(max(timeout, c.SessionTimeoutMin), cmp.Or(c.SessionTimeoutMax, math.MaxInt64))
}

// full reports whether a group of this size accepts no more members.
func (c *Config) full(members int) bool { return c.MembersMax > 0 && members >= c.MembersMax }

func (c *Config) fullMessage() string {
	return fmt.Sprintf("The group has %d members, which is all that group.consumer.max.size or group.max.size allows.", c.MembersMax)
}

// Settings override Config for one group, where they are not 0.
type Settings struct {
	SessionTimeout, HeartbeatInterval int64
}

// Topics is an immutable, comparable snapshot of the cluster's topics.
type Topics interface {
	// Topic returns a topic's id and how many partitions it has; false if there is none of this name.
	Topic(name string) (id zklayout.ID, partitions int, ok bool)
	// TopicNames returns the names of all topics, ascending.
	TopicNames() []string
}

// Partition is a partition of a topic.
type Partition struct {
	Topic zklayout.ID
	Index int32
}

func (p Partition) compare(q Partition) int {
	return cmp.Or(bytes.Compare(p.Topic[:], q.Topic[:]), cmp.Compare(p.Index, q.Index))
}

// Heartbeat is a ConsumerGroupHeartbeat request. The group keeps its slices.
type Heartbeat struct {
	// Token names the request in the reply.
	Token fsm.Token
	// MemberID is empty for a new member that wants an id. It gets NewMemberID, which the caller generates.
	MemberID, NewMemberID string
	Epoch                 int32
	// InstanceID is the static member's id; empty means dynamic.
	InstanceID           string
	ClientID, ClientHost string
	// SessionTimeout is the one that the member asks for when it joins, in milliseconds; 0: none.
	SessionTimeout int64
	// RebalanceTimeout is how long the member may take to revoke partitions, in milliseconds.
	//
	// A member leaves out what has not changed since its last heartbeat. An unchanged RebalanceTimeout is -1, and an
	// unchanged Rack, Topics, Regex, Assignor or Owned is nil.
	RebalanceTimeout int64
	Rack             *string
	// Topics and Regex are the subscription by name and by pattern. A member may have both.
	Topics   []string
	Regex    *string
	Assignor *string
	// Owned are the partitions that the member has.
	Owned []Partition
	// ReceiverConfig identifies what a member of a share group asks of its queue; 0: it sends no receiver config.
	ReceiverConfig uint64
}

// isFull reports whether the member has sent its whole state, and not only changes. It then gets a full response.
func (hb *Heartbeat) isFull() bool {
	hasSubscription := hb.Topics != nil || hb.Regex != nil
	hasAllFields := hb.RebalanceTimeout >= 0 && hasSubscription && hb.Owned != nil
	return hb.Epoch == JoinEpoch || hasAllFields
}

// Bytes returns the size of the member's metadata.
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

// HeartbeatReply is the response to a Heartbeat.
type HeartbeatReply struct {
	Code kerr.Code
	// Message explains Code to a person.
	Message  string
	MemberID string
	Epoch    int32
	// Interval is when the member is to send the next heartbeat, in milliseconds from now.
	Interval int64
	// SessionTimeout is how long the member may be silent, in milliseconds.
	SessionTimeout int64
	// Assignment lists the member's partitions, sorted by topic and index; nil if the member already knows them.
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
	// Assigned is the current assignment, including partitions still to be revoked. Target is the target assignment.
	Assigned, Target []Partition
	// Classic says that the member uses the classic protocol.
	Classic bool
}
