package mq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// The members of a group must divide its partitions so that no two consume the same one. In the classic protocol a
// member therefore owns no partition while it joins.
//
//  1. The member sends JoinGroup. The member that the coordinator names as leader computes the assignment.
//  2. SyncGroup returns the member's partitions, which the consumer starts to fetch.
//  3. The member sends heartbeats until the group rebalances or removes it.
//  4. It revokes all its partitions, and joins again.

// consumerGroup is the consumer's membership in its group. With ConsumerConfig.Partitions the consumer never joins and
// only commits.
type consumerGroup struct {
	untrack       context.CancelFunc // stops following the metadata of the other members' topics; may be nil
	failureStreak retry.Lasting      // guarded by Consumer.mu

	consumer    *Consumer
	coordinator groupClient

	// These three belong to the consumer's run goroutine.
	assignedCounts map[string]int32 // as leader: the partition counts that the assignment was made for
	resumedTopics  []string         // the group's topics, if this is a restarted static member that may be the leader
	reason         string           // of the next join, for the coordinator's log (KIP-800)

	// incremental is the membership while the consumer protocol is used; generation is its epoch then.
	incremental atomic.Pointer[incrementalMember]

	mu struct {
		sync.Mutex
		member     string // empty: none
		generation int32  // -1: none
	}
}

func newConsumerGroup(c *Consumer) *consumerGroup {
	g := &consumerGroup{consumer: c}
	g.coordinator = groupClient{c: c.client, group: c.cfg.Group, class: c.client.pool.NewClass()}
	g.mu.generation = -1
	return g
}

func (g *consumerGroup) membership() (generation int32, member string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.generation, g.mu.member
}

func (g *consumerGroup) setMembership(generation int32, member string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.generation, g.mu.member = generation, member
}

// Both errors ask for another join: errRejoin with the member id if that is still valid, errMemberID with a new one.
var (
	errRejoin   = errors.New("mq: the group rebalances")
	errMemberID = errors.New("mq: the group wants the member id it has given out")
)

// runClassic takes part in the group by the classic protocol until ctx ends.
func (g *consumerGroup) runClassic(ctx context.Context) {
	for failures := 0; ctx.Err() == nil; {
		partitions, err := g.join(ctx)
		if err != nil {
			err = &OpError{Op: "join", Subject: "group " + g.consumer.cfg.Group, Detail: g.refusalDetail(ctx, err), Err: err}
		} else {
			g.withHeartbeats(ctx, func() {
				if err = g.consumer.assign(ctx, partitions, nil, nil); err == nil && g.resumedTopics != nil {
					g.resumeLead(ctx)
				}
			})
		}
		if err != nil {
			failures++
			g.report(ctx, err)
			_ = retry.Sleep(ctx, g.consumer.client.longBackoff(failures))
			continue
		}

		failures = 0
		lost := g.keepSession(ctx)
		if ctx.Err() != nil {
			return
		}
		g.revokeAll(ctx, lost)
	}
}

// revokeAll gives up all partitions before the next join.
func (g *consumerGroup) revokeAll(ctx context.Context, lost bool) {
	limit, cancel := g.consumer.client.running().WithTimeout(ctx, g.consumer.cfg.RebalanceTimeout/2)
	defer cancel()
	if lost {
		g.consumer.unassign(limit, g.consumer.Assignment(), false)
		return
	}
	g.withHeartbeats(limit, func() { g.consumer.unassign(limit, g.consumer.Assignment(), true) })
}

// withHeartbeats calls fn and sends heartbeats meanwhile, so that the session survives a long loop body or callback. It
// ignores their errors, which keepSession or the next join will see.
func (g *consumerGroup) withHeartbeats(ctx context.Context, fn func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for g.consumer.client.sleep(ctx, g.consumer.cfg.HeartbeatInterval) == nil {
			_ = g.heartbeat(ctx)
		}
	})
	fn()
}

// join joins and synchronizes, and returns this member's partitions.
func (g *consumerGroup) join(ctx context.Context) ([]TopicPartition, error) {
	partitions, err := g.joinOnce(ctx)
	if errors.Is(err, errMemberID) {
		return g.joinOnce(ctx)
	}
	return partitions, err
}

// joinOnce sends JoinGroup and then SyncGroup. In between, the group's leader computes the assignment.
func (g *consumerGroup) joinOnce(ctx context.Context) ([]TopicPartition, error) {
	cfg := &g.consumer.cfg
	_, member := g.membership()
	req := kmsg.NewPtrJoinGroupRequest()
	req.Group, req.MemberID, req.ProtocolType = cfg.Group, member, "consumer"
	req.SessionTimeoutMillis = int32(cfg.SessionTimeout / time.Millisecond)
	req.RebalanceTimeoutMillis = int32(cfg.RebalanceTimeout / time.Millisecond)
	if cfg.InstanceID != "" {
		req.InstanceID = &cfg.InstanceID
	}

	if g.reason != "" {
		req.Reason = &g.reason
	}
	for _, a := range cfg.assignors() {
		p := kmsg.NewJoinGroupRequestProtocol()
		p.Name, p.Metadata = a.Name(), encodeSubscription(cfg.Topics, nil)
		req.Protocols = append(req.Protocols, p)
	}

	var joined *kmsg.JoinGroupResponse
	stopWarning := g.consumer.warnWhileJoining()
	err := g.coordinator.once(ctx, cfg.RebalanceTimeout, req, func(resp kmsg.Response) error {
		joined = resp.(*kmsg.JoinGroupResponse)
		if Error(joined.ErrorCode) == ErrMemberIDRequired { // KIP-394
			g.setMembership(-1, joined.MemberID)
			return errMemberID
		}
		return codeError(joined.ErrorCode)
	})
	stopWarning()
	if err != nil {
		return nil, g.rejoinOn(err)
	}
	g.setMembership(joined.Generation, joined.MemberID)

	sync := kmsg.NewPtrSyncGroupRequest()
	sync.Group = cfg.Group
	sync.Generation = joined.Generation
	sync.MemberID = joined.MemberID
	sync.InstanceID = req.InstanceID
	sync.ProtocolType = new("consumer")
	sync.Protocol = joined.Protocol
	g.assignedCounts, g.resumedTopics = nil, nil
	restartedStatic := member == "" && cfg.InstanceID != ""
	switch leads := joined.LeaderID == joined.MemberID; {
	case joined.SkipAssignment: // a restarted static leader, whose earlier assignment still applies
		_, g.resumedTopics = g.members(ctx, joined)
	case !leads && req.Version < joinGroupVersionKIP814 && restartedStatic:
		g.resumedTopics = cfg.Topics
	case leads:
		if sync.GroupAssignment, err = g.assignAll(ctx, joined); err != nil {
			return nil, err
		}
	}

	var partitions []TopicPartition
	err = g.coordinator.once(ctx, cfg.RebalanceTimeout, sync, func(resp kmsg.Response) error {
		r := resp.(*kmsg.SyncGroupResponse)
		if err := codeError(r.ErrorCode); err != nil {
			return err
		}
		var err error
		if partitions, err = decodeAssignment(r.MemberAssignment); err != nil {
			return fmt.Errorf("%w: assignment: %w", ErrProtocol, err)
		}
		return nil
	})
	return partitions, g.rejoinOn(err)
}

// rejoinOn maps errors that only call for another join to errRejoin, and drops the member id if it is invalid.
func (g *consumerGroup) rejoinOn(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrUnknownMemberID):
		g.setMembership(-1, "")
		return errRejoin
	case errors.Is(err, ErrIllegalGeneration), errors.Is(err, ErrRebalanceInProgress):
		return errRejoin
	}
	return err
}

// assignAll computes the assignment of the whole group, as its leader.
func (g *consumerGroup) assignAll(ctx context.Context, joined *kmsg.JoinGroupResponse) ([]kmsg.SyncGroupRequestGroupAssignment, error) {
	members, topics := g.members(ctx, joined)
	g.track(topics)
	attempt, cancel := g.consumer.client.running().WithTimeout(ctx, g.consumer.client.cfg.RequestTimeout)
	defer cancel()
	if err := g.consumer.client.cluster.Refresh(attempt, topics...); err != nil {
		return nil, err
	}

	name := deref(joined.Protocol)
	i := slices.IndexFunc(g.consumer.cfg.assignors(), func(a Assignor) bool { return a.Name() == name })
	if i < 0 {
		return nil, fmt.Errorf("%w: the group chose assignor %q", ErrProtocol, name)
	}

	g.assignedCounts = g.partitionCounts(topics)
	var assigned map[string][]TopicPartition
	g.consumer.callback.run(func() { assigned = g.consumer.cfg.assignors()[i].Assign(members, existing(g.assignedCounts)) })
	parts := make([]kmsg.SyncGroupRequestGroupAssignment, 0, len(members))
	for _, m := range members {
		part := kmsg.NewSyncGroupRequestGroupAssignment()
		part.MemberID, part.MemberAssignment = m.ID, encodeAssignment(assigned[m.ID])
		parts = append(parts, part)
	}
	return parts, nil
}

// members returns the sorted members of a leader's JoinGroup response, and the topics that they subscribe to.
func (g *consumerGroup) members(ctx context.Context, joined *kmsg.JoinGroupResponse) (members []GroupMember, topics []string) {
	for i := range joined.Members {
		m, err := decodeMember(&joined.Members[i])
		if err != nil { // the others still get their partitions
			g.consumer.client.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "mq consumer: a member gets no partitions, since its subscription cannot be read",
				slog.String("group", g.consumer.cfg.Group), slog.String("member", m.ID), slog.Any("err", err),
				slog.String("cure", "give that member a group of its own, or a client that speaks the consumer protocol"))
		}
		members = append(members, m)
		topics = append(topics, m.Topics...)
	}
	slices.SortFunc(members, compareMembers)
	slices.Sort(topics)
	return members, slices.Compact(topics)
}

// joinGroupVersionKIP814 is the first JoinGroup version that tells a restarted static member that it is the leader
// (KIP-814).
const joinGroupVersionKIP814 = 9

// resumeLead makes a restarted static member watch the partition counts, as a leader does. The member may be the leader
// without knowing it, because older coordinators hide that fact to keep it from assigning. When the topics have
// unassigned partitions the member joins again, which starts a rebalance if it is the leader.
func (g *consumerGroup) resumeLead(ctx context.Context) {
	ctx, cancel := g.consumer.client.running().WithTimeout(ctx, g.consumer.client.cfg.RequestTimeout)
	defer cancel()
	info, err := g.consumer.client.DescribeGroup(ctx, g.consumer.cfg.Group)
	if err != nil { // assume that nothing has changed
		g.assignedCounts = g.partitionCounts(g.resumedTopics)
		return
	}

	g.assignedCounts = make(map[string]int32)
	for _, t := range g.resumedTopics {
		g.assignedCounts[t] = 0
	}
	for _, m := range info.Members {
		for _, tp := range m.Assigned {
			g.assignedCounts[tp.Topic]++
		}
	}
	topics := slices.Collect(maps.Keys(g.assignedCounts))
	g.track(topics)
	_ = g.consumer.client.cluster.Refresh(ctx, topics...) // keepSession then compares the counts
}

// track makes the client follow the metadata of all members' topics, instead of the topics of the previous call.
func (g *consumerGroup) track(topics []string) {
	if g.untrack != nil {
		defer g.untrack()
	}
	var ctx context.Context
	ctx, g.untrack = context.WithCancel(g.consumer.ctx)
	g.consumer.client.cluster.Track(ctx, false, g.consumer.metadataChanged, topics...)
}

// partitionCounts returns how many partitions each topic has, 0 for those that are not there.
func (g *consumerGroup) partitionCounts(topics []string) map[string]int32 {
	v := g.consumer.client.cluster.View()
	counts := make(map[string]int32, len(topics))
	for _, t := range topics {
		counts[t] = 0
		if tv := v.Topics.Get(t); tv != nil {
			counts[t] = int32(len(tv.Partitions))
		}
	}
	return counts
}

// existing returns the partition counts without the topics that do not exist.
func existing(counts map[string]int32) map[string]int32 {
	m := maps.Clone(counts)
	maps.DeleteFunc(m, func(_ string, n int32) bool { return n == 0 })
	return m
}

// keepSession sends heartbeats until the group rebalances, the group removes this member (lost), or ctx ends.
func (g *consumerGroup) keepSession(ctx context.Context) (lost bool) {
	cfg := &g.consumer.cfg
	lastHeartbeatAt := g.consumer.client.running().Now()
	timer := time.NewTimer(cfg.HeartbeatInterval)
	defer timer.Stop()
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return false
		case <-g.consumer.metadataUpdated:
			if g.topicsChanged() {
				g.reason = "the topics' partitions have changed"
				return false
			}
			continue
		case <-timer.C:
		}

		if g.missingTopics() {
			g.consumer.client.cluster.RefreshSoon(slices.Collect(maps.Keys(g.assignedCounts))...)
		}
		err := g.heartbeat(ctx)
		wait := cfg.HeartbeatInterval
		switch {
		case err == nil:
			lastHeartbeatAt = g.consumer.client.running().Now()
			failures = 0
		case errors.Is(err, ErrRebalanceInProgress):
			g.reason = "the group rebalances"
			return false
		case errors.Is(err, ErrUnknownMemberID), errors.Is(err, ErrFencedInstanceID), errors.Is(err, ErrIllegalGeneration):
			g.reason = "the group gave this member up: " + err.Error()
			_ = g.rejoinOn(err)
			return true
		case g.consumer.client.running().Since(lastHeartbeatAt) > cfg.SessionTimeout:
			g.reason = "the coordinator could not be reached for a session"
			return true // the session has expired, or will before a heartbeat arrives
		default:
			failures++
			wait = min(wait, g.consumer.client.backoff(failures))
		}
		timer.Reset(wait)
	}
}

func (g *consumerGroup) heartbeat(ctx context.Context) error {
	ctx, cancel := g.consumer.client.running().WithTimeout(ctx, min(g.consumer.client.cfg.RequestTimeout, g.consumer.cfg.SessionTimeout/2))
	defer cancel()
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group = g.consumer.cfg.Group
	req.Generation, req.MemberID = g.membership()
	if id := g.consumer.cfg.InstanceID; id != "" {
		req.InstanceID = &id
	}
	return g.coordinator.once(ctx, 0, req, func(resp kmsg.Response) error {
		return codeError(resp.(*kmsg.HeartbeatResponse).ErrorCode)
	})
}

// topicsChanged reports whether this is the leader and its assignment no longer covers the topics' partitions.
func (g *consumerGroup) topicsChanged() bool {
	return g.assignedCounts != nil && !maps.Equal(g.assignedCounts, g.partitionCounts(slices.Collect(maps.Keys(g.assignedCounts))))
}

// missingTopics reports whether the leader's assignment lacks topics that may yet be created.
func (g *consumerGroup) missingTopics() bool {
	for _, n := range g.assignedCounts {
		if n == 0 {
			return true
		}
	}
	return false
}

// leaveClassic tells the group that this member will not be back. Static members stay members until their session ends
// (KIP-345).
func (g *consumerGroup) leaveClassic(ctx context.Context) {
	_, member := g.membership()
	if member == "" || g.consumer.cfg.InstanceID != "" {
		return
	}
	req := kmsg.NewPtrLeaveGroupRequest()
	req.Group, req.MemberID = g.consumer.cfg.Group, member
	m := kmsg.NewLeaveGroupRequestMember()
	m.MemberID = member
	m.Reason = new("the consumer was closed")
	req.Members = append(req.Members, m)
	g.consumer.client.pool.Interrupt(g.coordinator.class) // a join may be waiting for other members
	_ = g.coordinator.once(ctx, 0, req, func(kmsg.Response) error { return nil })
	g.setMembership(-1, "")
}

// GroupProtocol selects a group's rebalance protocol. Members of both protocols can share a group, so a rolling restart
// can change the protocol.
type GroupProtocol int8

const (
	// GroupProtocolAuto is GroupProtocolConsumer, with partitions divided as by RangeAssignor, wherever that keeps all
	// guarantees of GroupProtocolClassic. It is GroupProtocolClassic if the configuration has Assignors, an InstanceID
	// or a callback; if a classic member of the group prefers another assignor; and on Apache Kafka and other brokers
	// that would ignore SessionTimeout.
	GroupProtocolAuto GroupProtocol = iota
	// GroupProtocolClassic revokes all partitions from all members in a rebalance, and one member assigns them again.
	GroupProtocolClassic
	// GroupProtocolConsumer is the protocol of KIP-848, if the broker offers it for the group, and else
	// GroupProtocolClassic. The broker assigns the partitions: evenly and with few moves, or as RangeAssignor does if
	// that is the first of Assignors. Only the partitions that move are paused, and the callbacks get only those.
	//
	// The group's consumer.session.timeout.ms overrides SessionTimeout if it is set, and on Apache Kafka always. A
	// static member whose predecessor was not closed gets ErrUnreleasedInstanceID until the predecessor's session has
	// ended.
	GroupProtocolConsumer
)

// checkProtocol checks GroupProtocol against the Assignors that the caller has given.
func (cfg *ConsumerConfig) checkProtocol() error {
	switch {
	case cfg.GroupProtocol < GroupProtocolAuto || cfg.GroupProtocol > GroupProtocolConsumer:
		return fmt.Errorf("mq: ConsumerConfig.GroupProtocol: %d is none of GroupProtocolAuto, GroupProtocolClassic, GroupProtocolConsumer", cfg.GroupProtocol)
	case cfg.GroupProtocol == GroupProtocolConsumer && len(cfg.Assignors) > 0 && cfg.Assignors[0] != RangeAssignor:
		return errors.New("mq: ConsumerConfig.Assignors: with GroupProtocolConsumer the broker assigns, so the first can only be RangeAssignor")
	}
	return nil
}

// assignors returns the assignors of a classic member.
func (cfg *ConsumerConfig) assignors() []Assignor {
	if len(cfg.Assignors) == 0 {
		return []Assignor{RangeAssignor, RoundRobinAssignor}
	}
	return cfg.Assignors
}

// serverAssignor returns the assignor to ask the broker for, nil for its default. ok is false for a classic-only
// member.
func (cfg *ConsumerConfig) serverAssignor() (name *string, ok bool) {
	switch {
	case cfg.GroupProtocol == GroupProtocolAuto:
		noCallbacks := cfg.OnAssigned == nil && cfg.OnRevoked == nil && cfg.OnLost == nil
		return new(wire.ClassicRange), len(cfg.Assignors) == 0 && cfg.InstanceID == "" && noCallbacks
	case len(cfg.Assignors) > 0:
		name = new(RangeAssignor.Name())
	}
	return name, cfg.GroupProtocol == GroupProtocolConsumer
}

// run takes part in the group until ctx ends: by the consumer protocol while it can, and then by the classic one.
func (g *consumerGroup) run(ctx context.Context) {
	if assignor, ok := g.consumer.cfg.serverAssignor(); ok {
		m := newIncrementalMember(g, assignor)
		g.incremental.Store(m)
		why := m.run(ctx)
		if ctx.Err() != nil {
			return
		}
		g.consumer.client.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "mq consumer: using the classic group protocol", slog.String("group", g.consumer.cfg.Group), slog.Any("why", why))
		m.leave(ctx, leaveEpoch)
		g.incremental.Store(nil)
	}
	g.runClassic(ctx)
}

// leave tells the group that this member is closing. A static member stays one until its session ends (KIP-345).
func (g *consumerGroup) leave(ctx context.Context) {
	switch m := g.incremental.Load(); {
	case m == nil:
		g.leaveClassic(ctx)
	case g.consumer.cfg.InstanceID != "":
		m.leave(ctx, staticLeaveEpoch)
	default:
		m.leave(ctx, leaveEpoch)
	}
}

// report queues a membership error for Records to yield, unless it is temporary.
func (g *consumerGroup) report(ctx context.Context, err error) {
	if ctx.Err() == nil && !transport.Temporary(err) {
		g.consumer.queueError(err)
	} else if ctx.Err() == nil {
		g.consumer.mu.Lock()
		defer g.consumer.mu.Unlock()
		g.consumer.client.logIfPersistent(&g.failureStreak, "mq consumer: the group is held up", g.consumer.name(), err)
	}
}

// refusalDetail returns why a group has refused a consumer with err, if the code alone does not tell, or else "".
func (g *consumerGroup) refusalDetail(ctx context.Context, err error) string {
	if !errors.Is(err, ErrInconsistentGroupProtocol) && !errors.Is(err, ErrGroupIDNotFound) {
		return ""
	}
	ctx, cancel := g.consumer.client.running().WithTimeout(ctx, g.consumer.client.cfg.RequestTimeout)
	defer cancel()
	info, failed := g.consumer.client.DescribeGroup(ctx, g.consumer.cfg.Group)
	switch {
	case failed != nil:
		return ""
	case info.Type == "share":
		return "the name belongs to a queue (a share group); give ConsumerConfig.Group another one"
	case info.ProtocolType != "" && info.ProtocolType != "consumer":
		return fmt.Sprintf("the name belongs to a group of protocol type %q; give ConsumerConfig.Group another one", info.ProtocolType)
	case info.Protocol != "" && errors.Is(err, ErrInconsistentGroupProtocol):
		return fmt.Sprintf("the members use the assignor %q, and ConsumerConfig.Assignors must have one in common with them", info.Protocol)
	}
	return ""
}
