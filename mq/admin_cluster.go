package mq

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file describes the cluster, and moves its replicas, leaders and nodes.

// Cluster describes the cluster as one of its brokers currently sees it.
func (c *Client) Cluster(ctx context.Context) (ClusterInfo, error) {
	resp, err := c.kafka.FetchMetadata(ctx, nil, false)
	if err != nil {
		return ClusterInfo{}, &OpError{Op: "describe cluster", Err: err}
	}
	info := ClusterInfo{ID: deref(resp.ClusterID), Controller: resp.ControllerID}
	brokers := make(map[int32]BrokerInfo)
	for _, b := range resp.Brokers {
		brokers[b.NodeID] = BrokerInfo{ID: b.NodeID, Host: b.Host, Port: b.Port, Rack: deref(b.Rack)}
	}
	info.Brokers = slices.SortedFunc(maps.Values(brokers), func(a, b BrokerInfo) int { return cmp.Compare(a.ID, b.ID) })
	return info, nil
}

// Reassignment describes a partition that is being moved to other brokers.
type Reassignment struct {
	// Replicas lists all current replicas, including the new ones (Adding) and those that will be dropped (Removing).
	Replicas, Adding, Removing []int32
}

// Reassign moves partitions to the given brokers, the first of which is the preferred leader; nil cancels a partition's
// reassignment. It returns when copying has begun. Clients keep writing and reading, and the old replicas are deleted
// once all new ones are in sync. Each partition succeeds or fails independently; the errors are joined. Errors:
// ErrUnknownTopicOrPartition, ErrInvalidReplicaAssignment, ErrNoReassignmentInProgress.
func (c *Client) Reassign(ctx context.Context, replicas map[TopicPartition][]int32) error {
	return c.reassign(ctx, kmsg.NewPtrAlterPartitionAssignmentsRequest(), replicas)
}

func (c *Client) reassign(ctx context.Context, req *kmsg.AlterPartitionAssignmentsRequest, replicas map[TopicPartition][]int32) error {
	req.TimeoutMillis = c.adminTimeoutMillis()
	for topic, numbers := range byTopic(slices.SortedFunc(maps.Keys(replicas), compareTopicPartitions)) {
		t := kmsg.AlterPartitionAssignmentsRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions = append(t.Partitions, kmsg.AlterPartitionAssignmentsRequestTopicPartition{Partition: n, Replicas: replicas[TopicPartition{topic, n}]})
		}
		req.Topics = append(req.Topics, t)
	}

	return c.controllerChange(ctx, "reassign", req, func(resp kmsg.Response) (errs []error) {
		r := resp.(*kmsg.AlterPartitionAssignmentsResponse)
		if err := changeError(r.ErrorCode); err != nil {
			return []error{&OpError{Op: "reassign", Detail: deref(r.ErrorMessage), Err: err}}
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				errs = appendChangeError(errs, "reassign", TopicPartition{t.Topic, p.Partition}.String(), p.ErrorCode, p.ErrorMessage)
			}
		}
		return errs
	})
}

// Reassignments returns the reassignments in progress.
func (c *Client) Reassignments(ctx context.Context) (map[TopicPartition]Reassignment, error) {
	resp, err := c.listReassignments(ctx, kmsg.NewPtrListPartitionReassignmentsRequest())
	if err != nil {
		return nil, err
	}
	return reassignmentsIn(resp), nil
}

func reassignmentsIn(resp *kmsg.ListPartitionReassignmentsResponse) map[TopicPartition]Reassignment {
	all := map[TopicPartition]Reassignment{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			all[TopicPartition{t.Topic, p.Partition}] = Reassignment{p.Replicas, p.AddingReplicas, p.RemovingReplicas}
		}
	}
	return all
}

// replicaLayout is what a plan of reassignments starts from.
type replicaLayout struct {
	topics []TopicInfo
	moving map[TopicPartition]Reassignment
	// grownFrom has the former replication factors of the topics to which brokers have added replicas.
	grownFrom       map[string]int
	live            []int32 // the running brokers that are not drained, ascending
	drained         []int32
	racks           map[int32]string
	remembersDrains bool // false for Apache Kafka
}

func (c *Client) readReplicaLayout(ctx context.Context) (*replicaLayout, error) {
	req := kmsg.NewPtrListPartitionReassignmentsRequest()
	req.UnknownTags.Set(wire.GrownTag, []byte{1})
	resp, err := c.listReassignments(ctx, req)
	if err != nil {
		return nil, err
	}

	layout := &replicaLayout{moving: reassignmentsIn(resp), racks: map[int32]string{}}
	if text := wire.Tagged(&resp.UnknownTags, wire.GrownTag); text != nil {
		if err := json.Unmarshal(text, &layout.grownFrom); err != nil {
			return nil, err
		}
	}
	if text := wire.Tagged(&resp.UnknownTags, wire.DrainedTag); text != nil {
		layout.remembersDrains = true
		if err := json.Unmarshal(text, &layout.drained); err != nil {
			return nil, err
		}
	}

	layout.topics, err = c.Topics(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	for _, b := range cluster.Brokers {
		if !slices.Contains(layout.drained, b.ID) {
			layout.racks[b.ID] = b.Rack
		}
	}
	layout.live = slices.Sorted(maps.Keys(layout.racks))
	return layout, nil
}

func (c *Client) listReassignments(ctx context.Context, req *kmsg.ListPartitionReassignmentsRequest) (*kmsg.ListPartitionReassignmentsResponse, error) {
	req.TimeoutMillis = c.adminTimeoutMillis()
	var list *kmsg.ListPartitionReassignmentsResponse
	err := c.kafka.Retry(ctx, func() error {
		if err := c.cluster.Refresh(ctx); err != nil {
			return err
		}
		resp, err := c.cluster.Request(ctx, c.cluster.View().Controller, transport.AdminClass, req, c.cfg.RequestTimeout)
		if err != nil {
			return err
		}
		list = resp.(*kmsg.ListPartitionReassignmentsResponse)
		if list.ErrorCode != 0 {
			return Error(list.ErrorCode)
		}
		return nil
	})
	if err != nil {
		return nil, &OpError{Op: "list reassignments", Err: err}
	}
	return list, nil
}

// Election is the type of election that Client.ElectLeaders requests. Its values are [ElectPreferred] and
// [ElectUnclean].
type Election int8

const (
	// ElectPreferred elects the first replica of the assignment, if it is alive and in sync. Nothing is lost.
	ElectPreferred Election = 0
	// ElectUnclean elects a live replica for a leaderless partition: on vivarium brokers, the one with the best log.
	// Records that this replica lacks are lost, even if they were acknowledged.
	ElectUnclean Election = 1
)

// ElectLeaders triggers leader elections, each of which succeeds or fails independently; the errors are joined, each an
// *OpError that names its partition. An unnecessary election is not an error. Without partitions it does nothing.
// Errors: ErrUnknownTopicOrPartition; ErrPreferredLeaderNotAvailable; ErrEligibleLeadersNotAvailable if no replica is
// alive.
func (c *Client) ElectLeaders(ctx context.Context, how Election, partitions ...TopicPartition) error {
	if len(partitions) == 0 {
		return nil // in the protocol a null list means all partitions
	}
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType = int8(how)
	req.TimeoutMillis = c.adminTimeoutMillis()
	for topic, numbers := range byTopic(slices.SortedFunc(slices.Values(partitions), compareTopicPartitions)) {
		t := kmsg.NewElectLeadersRequestTopic()
		t.Topic = topic
		t.Partitions = numbers
		req.Topics = append(req.Topics, t)
	}

	var elected []TopicPartition
	err := c.controllerChange(ctx, "elect leaders", req, func(resp kmsg.Response) (errs []error) {
		elected = nil // controllerChange may retry, and only the last response counts
		r := resp.(*kmsg.ElectLeadersResponse)
		if err := changeError(r.ErrorCode); err != nil {
			return []error{&OpError{Op: "elect leaders", Err: err}}
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				if err := changeError(p.ErrorCode); err != nil && !errors.Is(err, ErrElectionNotNeeded) {
					errs = append(errs, &OpError{Op: "elect the leader of", Subject: TopicPartition{t.Topic, p.Partition}.String(), Detail: deref(p.ErrorMessage), Err: err})
				} else {
					elected = append(elected, TopicPartition{t.Topic, p.Partition})
				}
			}
		}
		return errs
	})
	// Wait until the metadata shows a leader for each partition whose election has succeeded or was not needed.
	names := slices.Sorted(maps.Keys(byTopic(elected)))
	return errors.Join(err, c.awaitLeaders(ctx, names, func(tp TopicPartition) bool { return slices.Contains(elected, tp) }))
}

// LogDir is a data directory of a broker.
type LogDir struct {
	Path string
	// Err is ErrKafkaStorageError if the directory is offline. It lists no replicas then.
	Err error
	// TotalBytes is the size of its volume, and UsableBytes the free space; -1 if the broker does not know.
	TotalBytes, UsableBytes int64
	Replicas                map[TopicPartition]LogDirReplica
}

// LogDirReplica describes a replica in a data directory.
type LogDirReplica struct {
	Bytes int64
	// Lag is the number of offsets behind the leader's high watermark or, if Future, behind the current replica.
	Lag int64
	// Future says that the replica is being moved here from another directory.
	Future bool
}

// LogDirs describes the data directories of a broker. Errors: ErrBrokerNotAvailable, ErrClusterAuthorizationFailed.
func (c *Client) LogDirs(ctx context.Context, broker int32) ([]LogDir, error) {
	fail := func(err error) ([]LogDir, error) {
		return nil, &OpError{Op: "describe the directories of", Subject: fmt.Sprint("broker ", broker), Err: err}
	}
	resp, err := c.requestLiveBroker(ctx, broker, &kmsg.DescribeLogDirsRequest{Version: 4})
	if err != nil {
		return fail(err)
	}
	r := resp.(*kmsg.DescribeLogDirsResponse)
	if err := mqerr.Code(r.ErrorCode); err != nil {
		return fail(err)
	}
	if len(r.Dirs) == 0 { // versions without an error code refuse this way
		return fail(ErrClusterAuthorizationFailed)
	}

	dirs := make([]LogDir, len(r.Dirs))
	for i, d := range r.Dirs {
		dirs[i] = LogDir{Path: d.Dir, TotalBytes: d.TotalBytes, UsableBytes: d.UsableBytes, Replicas: map[TopicPartition]LogDirReplica{}}
		if d.ErrorCode != 0 {
			dirs[i].Err = Error(d.ErrorCode)
		}
		for _, t := range d.Topics {
			for _, p := range t.Partitions {
				dirs[i].Replicas[TopicPartition{t.Topic, p.Partition}] = LogDirReplica{p.Size, p.OffsetLag, p.IsFuture}
			}
		}
	}
	return dirs, nil
}

// MoveToLogDir moves a broker's replica to another of its data directories, given by its path in LogDirs; the current
// directory cancels a move. It returns when the move is queued. Clients keep writing and reading. Errors:
// ErrBrokerNotAvailable, ErrLogDirNotFound, ErrUnknownTopicOrPartition; ErrKafkaStorageError if either directory is
// offline or the new one is full; ErrReplicaNotAvailable if the broker has no such replica yet.
func (c *Client) MoveToLogDir(ctx context.Context, broker int32, p TopicPartition, path string) error {
	fail := func(err error) error {
		return &OpError{Op: "move", Subject: fmt.Sprintf("%v to %s of broker %d", p, path, broker), Err: err}
	}
	resp, err := c.requestLiveBroker(ctx, broker, &kmsg.AlterReplicaLogDirsRequest{Version: 2, Dirs: []kmsg.AlterReplicaLogDirsRequestDir{
		{Dir: path, Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: p.Topic, Partitions: []int32{p.Partition}}}},
	}})
	if err != nil {
		return fail(err)
	}

	r := resp.(*kmsg.AlterReplicaLogDirsResponse)
	if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
		return fail(ErrProtocol)
	}
	if err := mqerr.Code(r.Topics[0].Partitions[0].ErrorCode); err != nil {
		return fail(err)
	}
	return nil
}

// The following calls move many replicas when a cluster shrinks or grows, and wait until the moves are done.
//
// A node is a broker together with a ZooKeeper server. Its removal is requested by Kafka's RemoveRaftVoter, which
// returns ErrReassignmentInProgress until the removal is complete.

// reassignmentPollPeriod is how often those calls check their progress.
const reassignmentPollPeriod = 250 * time.Millisecond

// RemoveNode takes a node, alive or dead, out of a cluster of nodes, and returns when that is done: its partitions move
// to the other nodes, then it loses its vote, and the node stops with ErrNodeRemoved. A partition gets fewer replicas
// if too few nodes remain. It needs the Alter permission on the cluster.
//
// Once begun, a removal continues by itself, even after ctx has ended or any node was killed, and cannot be cancelled.
// Calling again waits for it. If ctx ends first, the error says what is left to do.
//
// Errors, after which nothing has changed: ErrPolicyViolation if the removal would lose the quorum or a partition's
// last copy, or needs a node that is down; ErrBrokerIDNotRegistered; ErrUnsupportedVersion from other brokers than
// vivarium's; ErrInvalidRequest from a broker that is not part of a node.
func (c *Client) RemoveNode(ctx context.Context, id int32) error {
	failure := &OpError{Op: "remove", Subject: fmt.Sprint("node ", id)}
	var streak retry.Lasting
	for attempt := 0; ; attempt++ {
		resp, err := c.requestRemoval(ctx, id, attempt)
		if err != nil {
			c.cluster.RefreshSoon()
		} else {
			failure.Detail = deref(resp.ErrorMessage)
			err = changeError(resp.ErrorCode)
		}

		switch {
		case err == nil:
			_ = c.cluster.Refresh(ctx) // to forget the node now, if that works
			return nil
		case errors.Is(err, ErrReassignmentInProgress), transport.Temporary(err), ctx.Err() != nil:
			c.kafka.LogIfPersistent(&streak, "RemoveNode waits", failure.Detail, err)
			failure.Err = c.kafka.Sleep(ctx, reassignmentPollPeriod)
		case errors.Is(err, transport.ErrVersion):
			failure.Err = ErrUnsupportedVersion
			failure.Detail = "a broker is not vivarium's"
		default:
			failure.Err = err
		}
		if failure.Err != nil {
			return failure
		}
	}
}

// requestRemoval begins a node's removal, or polls its progress. Successive attempts go to the other brokers in turn.
func (c *Client) requestRemoval(ctx context.Context, id int32, attempt int) (*kmsg.RemoveRaftVoterResponse, error) {
	view := c.cluster.View()
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(view.Brokers)), func(b int32) bool { return b == id })
	if len(others) == 0 {
		others = []int32{id}
	}

	req := &kmsg.RemoveRaftVoterRequest{VoterID: id}
	resp, err := c.cluster.Request(ctx, others[attempt%len(others)], transport.AdminClass, req, c.cfg.RequestTimeout)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.RemoveRaftVoterResponse), nil
}

// DrainBroker moves every replica of a broker, alive or not, to the other live brokers, and returns when it has none
// left. Call it before you retire a broker, and drain dead brokers before live ones. It waits for partitions without a
// leader. If ctx ends first, the moves continue.
//
// A replica goes to the rack with the fewest replicas of its partition, and there to the broker with the fewest
// replicas. If no broker can take a replica that the brokers have added by themselves (see StartBroker), it is dropped.
//
// Until a drained vivarium broker restarts, other drains and SpreadPartitions leave it out, and a new topic gets a
// replica there only if the other live brokers are too few. Reassign may still name it.
//
// Errors: ErrInvalidReplicationFactor if the other brokers are too few for some partition; those of Reassign.
func (c *Client) DrainBroker(ctx context.Context, broker int32) error {
	d := drain{broker: broker, targets: map[TopicPartition][]int32{}}
	var streak retry.Lasting
	for ; ; d.brokersKnown = true {
		done, err := c.drainOnce(ctx, &d)
		if done {
			return nil
		}

		// After a deleted topic, a lost response or a concurrent reassignment, the next round sees what is left to do.
		keepWaiting := err == nil || errors.Is(err, ErrUnknownTopicOrPartition) || errors.Is(err, ErrUnknownOutcome) ||
			errors.Is(err, ErrReassignmentInProgress)
		mayLackBroker := !d.brokersKnown && errors.Is(err, ErrInvalidReplicationFactor)
		if !keepWaiting && !mayLackBroker {
			return drainError(broker, d.remaining, err)
		}
		c.kafka.LogIfPersistent(&streak, "DrainBroker waits", fmt.Sprint(len(d.remaining), " partitions"), cmp.Or[error](err, ErrReassignmentInProgress))
		if err := c.kafka.Sleep(ctx, reassignmentPollPeriod); err != nil {
			return drainError(broker, d.remaining, err)
		}
	}
}

func drainError(broker int32, remaining []TopicPartition, err error) error {
	failure := &OpError{Op: "drain", Subject: fmt.Sprint("broker ", broker), Err: err}
	if len(remaining) > 0 {
		failure.Detail = fmt.Sprintf("the broker still has a replica of %v, the first of %d", remaining[0], len(remaining))
	}
	return failure
}

// drain is the state of a call of DrainBroker.
type drain struct {
	broker int32
	// brokersKnown is false in the first round, whose metadata may lack a broker that has only just started.
	brokersKnown bool
	announced    bool             // the controller has accepted a request that names the broker
	remaining    []TopicPartition // the partitions that the broker had in the last round
	drops        bool             // the last round's plan leaves some partition with fewer replicas
	// targets remembers the replicas that each partition is to get. Stale metadata may show both the old and the new
	// replicas of a finished reassignment.
	targets map[TopicPartition][]int32
}

// drainOnce starts the reassignments that it can, and reports whether the broker is empty.
func (c *Client) drainOnce(ctx context.Context, d *drain) (done bool, err error) {
	layout, err := c.readReplicaLayout(ctx)
	if err != nil {
		return false, err
	}
	plan, err := d.plan(layout)
	if err != nil {
		return false, err
	}
	if len(plan) == 0 && (d.announced || !layout.remembersDrains) {
		return len(d.remaining) == 0, nil
	}

	maps.Copy(d.targets, plan)
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.UnknownTags.Set(wire.DrainTag, binary.BigEndian.AppendUint32(nil, uint32(d.broker)))
	req.AllowReplicationFactorChange = d.drops
	err = c.reassign(ctx, req, plan)
	d.announced = err == nil
	if errors.Is(err, ErrInvalidReplicationFactor) { // another move has outdated the metadata
		clear(d.targets)
		return false, nil
	}
	return false, err
}

// plan returns the reassignments to request now, and updates remaining and drops.
func (d *drain) plan(layout *replicaLayout) (map[TopicPartition][]int32, error) {
	d.remaining = nil
	plan := map[TopicPartition][]int32{}
	var partitions []placement.Partition
	for _, t := range layout.topics {
		for _, info := range t.Partitions {
			p := placement.Partition{Topic: t.Name, Index: info.Partition, Replicas: info.Replicas}
			tp := TopicPartition{t.Name, info.Partition}
			if slices.Contains(info.Replicas, d.broker) || slices.Contains(layout.moving[tp].Replicas, d.broker) {
				d.remaining = append(d.remaining, tp)
				p = d.describe(tp, info, layout)
				plan[tp] = p.Replicas
			}
			partitions = append(partitions, p)
		}
	}

	brokers := placement.Brokers{Live: layout.live, Leaving: append(layout.drained, d.broker), Racks: layout.racks}
	moves, blocked := placement.Plan(brokers, partitions, len(partitions))
	for _, p := range moves {
		plan[TopicPartition{p.Topic, p.Index}] = p.Replicas
	}
	for _, p := range blocked {
		tp := TopicPartition{p.Topic, p.Index}
		if _, moving := layout.moving[tp]; moving && !slices.Contains(d.targets[tp], d.broker) {
			delete(plan, tp) // its move ends when its brokers return
			continue
		}
		return nil, fmt.Errorf("%w: %v needs %d replicas, and every other live broker already holds one or is drained; start another broker, "+
			"restart a drained one, or give the partition fewer replicas with Client.Reassign", ErrInvalidReplicationFactor, tp, p.Least)
	}
	for tp := range layout.moving {
		if slices.Equal(plan[tp], d.targets[tp]) {
			delete(plan, tp)
		}
	}
	d.drops = slices.ContainsFunc(partitions, func(p placement.Partition) bool {
		next, planned := plan[TopicPartition{p.Topic, p.Index}]
		return planned && len(next) < p.Wanted
	})
	return plan, nil
}

// describe tells the planner about one of the broker's partitions, and updates the partition's target.
func (d *drain) describe(tp TopicPartition, info PartitionInfo, layout *replicaLayout) placement.Partition {
	move, moving := layout.moving[tp]
	if moving {
		d.targets[tp] = slices.DeleteFunc(slices.Clone(move.Replicas), func(id int32) bool { return slices.Contains(move.Removing, id) })
	}
	target, ok := d.targets[tp]
	if !ok {
		target = info.Replicas
	}

	p := placement.Partition{Topic: tp.Topic, Index: tp.Partition, Replicas: target}
	othersInSync := slices.DeleteFunc(slices.Clone(info.ISR), func(id int32) bool { return id == d.broker || slices.Contains(layout.drained, id) })
	dispensable := len(othersInSync) >= len(target) || (layout.grownFrom[tp.Topic] > 0 && len(info.ISR) > 1)
	if slices.Contains(move.Adding, d.broker) && slices.Contains(info.ISR, d.broker) && !dispensable {
		return p // a change of the move would drop an in-sync replica at once
	}
	p.Wanted, p.Least = len(target), len(target)
	if !d.brokersKnown {
		return p
	}
	p.Least = min(p.Least, cmp.Or(layout.grownFrom[tp.Topic], p.Least))

	// A move waits for the replicas that it adds, and for all if it removes an in-sync one. Such replicas are replaced
	// if they are down, so that dead brokers can be drained in any order.
	awaited := move.Adding
	leaves := func(id int32) bool { return slices.Contains(move.Removing, id) || slices.Contains(layout.drained, id) }
	if !slices.Contains(info.ISR, d.broker) && slices.ContainsFunc(info.ISR, leaves) {
		awaited = target
	}
	p.Replicas = slices.DeleteFunc(slices.Clone(target), func(id int32) bool {
		return info.Leader >= 0 && slices.Contains(awaited, id) && !slices.Contains(layout.live, id)
	})
	return p
}

// spreadBatch is how many partitions SpreadPartitions moves at a time.
const spreadBatch = 128

// SpreadPartitions evens out the replicas and leaders of all topics over the live brokers, for example after a cluster
// has grown, and returns how many partitions it has reassigned. It counts replicas, not bytes, keeps them in different
// racks, and skips brokers that are down or drained, and their partitions. If every broker has a rack, it also moves
// replicas that share a rack to the racks that their partition lacks.
//
// It waits for other reassignments, moves 128 partitions at a time, and then elects their preferred leaders. If ctx
// ends first, the moves that have begun continue, and another call does the rest. The errors are those of Reassign.
func (c *Client) SpreadPartitions(ctx context.Context) (moved int, err error) {
	reassigned := map[TopicPartition][]int32{}
	for {
		err := c.spreadOnce(ctx, reassigned)
		if !isOutdatedPlan(err) {
			return len(reassigned), err
		}
		if err := c.kafka.Sleep(ctx, reassignmentPollPeriod); err != nil {
			return len(reassigned), &OpError{Op: "spread partitions", Err: err}
		}
	}
}

// isOutdatedPlan reports whether the controller has refused a move because another move has overtaken it.
func isOutdatedPlan(err error) bool {
	return errors.Is(err, ErrInvalidReplicationFactor) || errors.Is(err, ErrReassignmentInProgress)
}

// spreadOnce makes one plan and carries it out. It adds each finished batch to reassigned.
func (c *Client) spreadOnce(ctx context.Context, reassigned map[TopicPartition][]int32) error {
	if err := c.awaitReassignments(ctx); err != nil {
		return err
	}
	plan, err := c.planSpread(ctx)
	if err != nil {
		return err
	}

	for batch := range slices.Chunk(slices.SortedFunc(maps.Keys(plan), compareTopicPartitions), spreadBatch) {
		moves := map[TopicPartition][]int32{}
		for _, tp := range batch {
			moves[tp] = plan[tp]
		}
		refusal := c.startSpreadMoves(ctx, moves)
		if refusal != nil && !isOutdatedPlan(refusal) {
			return refusal
		}

		if err := c.awaitReassignments(ctx); err != nil {
			return err
		}
		maps.Copy(reassigned, moves)
		if err := c.ElectLeaders(ctx, ElectPreferred, batch...); err != nil {
			c.cfg.Logger.Info("some leaders move at the next check for imbalance", "err", err)
		}
		if refusal != nil {
			return refusal
		}
	}
	return nil
}

// startSpreadMoves requests the moves, which is idempotent, again after a lost response or a change of controller.
func (c *Client) startSpreadMoves(ctx context.Context, moves map[TopicPartition][]int32) error {
	for {
		req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
		req.AllowReplicationFactorChange = false // the brokers may have added replicas since the plan was made
		err := c.reassign(ctx, req, moves)
		if !errors.Is(err, ErrUnknownOutcome) && !errors.Is(err, ErrNotController) {
			return err
		}
		if err := c.kafka.Sleep(ctx, reassignmentPollPeriod); err != nil {
			return &OpError{Op: "spread partitions", Err: err}
		}
	}
}

// planSpread returns the new replicas of the partitions that are to move.
func (c *Client) planSpread(ctx context.Context) (map[TopicPartition][]int32, error) {
	layout, err := c.readReplicaLayout(ctx)
	if err != nil {
		return nil, err
	}
	topics := layout.topics
	next := make([][][]int32, len(topics)) // the replicas by topic and partition; Spread changes them in place
	for i, t := range topics {
		for _, p := range t.Partitions {
			next[i] = append(next[i], slices.Clone(p.Replicas))
		}
	}

	placement.Spread(next, layout.live, layout.racks)
	plan := map[TopicPartition][]int32{}
	for i, t := range topics {
		for j, p := range t.Partitions {
			if !slices.Equal(p.Replicas, next[i][j]) {
				plan[TopicPartition{t.Name, p.Partition}] = next[i][j]
			}
		}
	}
	return plan, nil
}

// awaitReassignments returns when no reassignment is in progress.
func (c *Client) awaitReassignments(ctx context.Context) error {
	var streak retry.Lasting
	for {
		moving, err := c.Reassignments(ctx)
		if err != nil || len(moving) == 0 {
			return err
		}
		c.kafka.LogIfPersistent(&streak, "SpreadPartitions waits", fmt.Sprint(len(moving), " partitions"), ErrReassignmentInProgress)
		if err := c.kafka.Sleep(ctx, reassignmentPollPeriod); err != nil {
			return &OpError{Op: "spread partitions", Detail: fmt.Sprintf("%d partitions are still moving", len(moving)), Err: err}
		}
	}
}
