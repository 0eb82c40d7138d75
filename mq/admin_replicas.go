package mq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// drainPeriod is how often DrainBroker looks how far it is.
const drainPeriod = 250 * time.Millisecond

// DrainBroker reassigns every replica of a broker, alive or not, to the other live brokers, and returns when it has none left. A replica goes to the rack
// that has least of its partition, and there to the broker with the fewest replicas. A partition that is being reassigned, or has no leader, is waited for.
// If ctx ends first the reassignments go on. Until the broker is stopped it gets replicas of new topics.
//
// Errors: ErrInvalidReplicationFactor if the other brokers are too few for some partition; those of Reassign.
func (c *Client) DrainBroker(ctx context.Context, broker int32) error {
	asked := map[TopicPartition][]int32{}
	for {
		left, err := c.drainOnce(ctx, broker, asked)
		if err == nil && len(left) == 0 {
			return nil
		}
		failure := &OpError{Op: "drain", Subject: fmt.Sprint("broker ", broker), Err: err}
		if err == nil || errors.Is(err, ErrUnknownTopicOrPartition) || errors.Is(err, ErrUnknownOutcome) { // the next look tells
			failure.Err = c.sleep(ctx, drainPeriod)
		}
		if failure.Err == nil {
			continue
		}
		if len(left) > 0 {
			failure.Detail = fmt.Sprintf("it still has %v, the first of %d", left[0], len(left))
		}
		return failure
	}
}

// drainOnce begins the reassignments that can be begun, and returns what the broker still has. Metadata may be late, and show both the old and the
// new replicas of one that has ended: so asked remembers the targets.
func (c *Client) drainOnce(ctx context.Context, broker int32, asked map[TopicPartition][]int32) (left []TopicPartition, err error) {
	moving, err := c.Reassignments(ctx)
	if err != nil {
		return nil, err
	}
	topics, err := c.Topics(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	racks := map[int32]string{}
	for _, b := range cluster.Brokers {
		racks[b.ID] = b.Rack
	}
	delete(racks, broker)
	others := slices.Sorted(maps.Keys(racks))
	held, plan := map[int32]int{}, map[TopicPartition][]int32{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			for _, id := range p.Replicas {
				held[id]++
			}
		}
	}
	for _, t := range topics {
		for _, p := range t.Partitions {
			tp := TopicPartition{t.Name, p.Partition}
			if !slices.Contains(p.Replicas, broker) {
				continue
			}
			left = append(left, tp)
			if r, ok := moving[tp]; ok {
				asked[tp] = slices.DeleteFunc(r.Replicas, func(id int32) bool { return slices.Contains(r.Removing, id) })
				continue
			}
			if asked[tp] == nil {
				asked[tp] = slices.Clone(p.Replicas)
			}
			plan[tp] = asked[tp]
			at := slices.Index(plan[tp], broker)
			if at < 0 {
				continue
			}
			id, ok := placement.LeastLoaded(others, plan[tp], racks, held)
			if !ok {
				return nil, fmt.Errorf("%w: %v has %d replicas, and no other live broker is without one", ErrInvalidReplicationFactor, tp, len(plan[tp]))
			}
			plan[tp][at] = id
			held[id]++
		}
	}
	if len(plan) == 0 {
		return left, nil
	}
	return left, c.Reassign(ctx, plan)
}

// Reassignment is a partition on its way to other brokers.
type Reassignment struct {
	// Replicas are all brokers that have the partition meanwhile. Adding are those of them that are new, Removing those that will give it up.
	Replicas, Adding, Removing []int32
}

// Reassign moves partitions to other brokers, the first of which is the preferred leader; nil cancels a partition's reassignment. It returns when the
// copying has begun. Clients go on writing and reading, and the old replicas are deleted once all new ones are in sync. Each partition succeeds or fails
// for itself; the errors are joined. Errors: ErrUnknownTopicOrPartition, ErrInvalidReplicaAssignment, ErrNoReassignmentInProgress.
func (c *Client) Reassign(ctx context.Context, replicas map[TopicPartition][]int32) error {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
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
				if err := changeError(p.ErrorCode); err != nil {
					errs = append(errs, &OpError{Op: "reassign", Subject: TopicPartition{t.Topic, p.Partition}.String(), Detail: deref(p.ErrorMessage), Err: err})
				}
			}
		}
		return errs
	})
}

// Reassignments returns those that are under way.
func (c *Client) Reassignments(ctx context.Context) (map[TopicPartition]Reassignment, error) {
	all := map[TopicPartition]Reassignment{}
	err := c.retry(ctx, func() error {
		if err := c.cluster.Refresh(ctx); err != nil {
			return err
		}
		req := kmsg.NewPtrListPartitionReassignmentsRequest()
		req.TimeoutMillis = c.adminTimeoutMillis()
		resp, err := c.cluster.Request(ctx, c.cluster.View().Controller, transport.ProduceClass, req, c.cfg.RequestTimeout)
		if err != nil {
			return err
		}
		r := resp.(*kmsg.ListPartitionReassignmentsResponse)
		if r.ErrorCode != 0 {
			return Error(r.ErrorCode)
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				all[TopicPartition{t.Topic, p.Partition}] = Reassignment{p.Replicas, p.AddingReplicas, p.RemovingReplicas}
			}
		}
		return nil
	})
	if err != nil {
		return nil, &OpError{Op: "list reassignments", Err: err}
	}
	return all, nil
}

// Election says who is to lead a partition after Client.ElectLeaders.
type Election int8

const (
	// ElectPreferred elects the first replica of the assignment, if it is alive and in sync. Nothing is lost.
	ElectPreferred Election = 0
	// ElectUnclean elects a live replica where there is no leader: on our brokers, the one with the best log. It accepts
	// that what this replica does not have is lost, also if it was acknowledged.
	ElectUnclean Election = 1
)

// noLeader says why the partition has no leader; empty if it has one.
func (p PartitionInfo) noLeader() string {
	if p.Leader >= 0 {
		return ""
	}
	alive := slices.DeleteFunc(slices.Clone(p.ISR), func(b int32) bool { return slices.Contains(p.Offline, b) })
	if len(alive) == 0 {
		return fmt.Sprintf("partition %d has no leader: none of its in-sync replicas %v is alive", p.Partition, p.ISR)
	}
	return fmt.Sprintf("partition %d has no leader: in-sync replicas %v are alive, but may have lost records; what their brokers log says more, ElectLeaders accepts it", p.Partition, alive)
}

// ElectLeaders has the leaders of partitions elected. Each election succeeds or fails for itself; the errors are joined, each an *OpError
// that names its partition. One that is not needed is no error. Without partitions it does nothing.
// Errors: ErrUnknownTopicOrPartition; ErrPreferredLeaderNotAvailable; ErrEligibleLeadersNotAvailable if no replica is alive.
func (c *Client) ElectLeaders(ctx context.Context, how Election, partitions ...TopicPartition) error {
	if len(partitions) == 0 {
		return nil // to the protocol no list is every partition there is
	}
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.TimeoutMillis = int8(how), c.adminTimeoutMillis()
	for topic, numbers := range byTopic(slices.SortedFunc(slices.Values(partitions), compareTopicPartitions)) {
		t := kmsg.NewElectLeadersRequestTopic()
		t.Topic, t.Partitions = topic, numbers
		req.Topics = append(req.Topics, t)
	}
	var elected []TopicPartition
	err := c.controllerChange(ctx, "elect leaders", req, func(resp kmsg.Response) (errs []error) {
		elected = nil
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
	names := slices.Sorted(maps.Keys(byTopic(elected)))
	return errors.Join(err, c.awaitLeaders(ctx, names, func(tp TopicPartition) bool { return slices.Contains(elected, tp) }))
}

// LogDir is a data directory of a broker.
type LogDir struct {
	Path string
	// Err is ErrKafkaStorageError if the directory is offline. It lists no replicas then.
	Err error
	// TotalBytes is the size of its volume, and UsableBytes what is free there; -1 if the broker does not know.
	TotalBytes, UsableBytes int64
	Replicas                map[TopicPartition]LogDirReplica
}

// LogDirReplica is what a data directory has of a partition.
type LogDirReplica struct {
	Bytes int64
	// Lag is by how many offsets it is behind: the leader's high watermark or, if Future, the replica that it is a copy of.
	Lag int64
	// Future says that the replica is being moved here from another directory.
	Future bool
}

// LogDirs describes the data directories of a broker. Errors: ErrBrokerNotAvailable, ErrClusterAuthorizationFailed.
func (c *Client) LogDirs(ctx context.Context, broker int32) ([]LogDir, error) {
	resp, err := c.askLiveBroker(ctx, broker, &kmsg.DescribeLogDirsRequest{Version: 4})
	r, _ := resp.(*kmsg.DescribeLogDirsResponse)
	switch {
	case err != nil:
	case r.ErrorCode != 0:
		err = Error(r.ErrorCode)
	case len(r.Dirs) == 0: // how versions without an error code refuse
		err = ErrClusterAuthorizationFailed
	}
	if err != nil {
		return nil, &OpError{Op: "describe the directories of", Subject: fmt.Sprint("broker ", broker), Err: err}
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

// MoveToLogDir moves a broker's replica to another of its data directories, named as LogDirs names it; the replica's present directory cancels a move.
// It returns when the move is queued. Clients go on writing and reading. Errors: ErrBrokerNotAvailable, ErrLogDirNotFound, ErrUnknownTopicOrPartition;
// ErrKafkaStorageError if either directory is offline, or the new one full; ErrReplicaNotAvailable if the broker has no such replica yet.
func (c *Client) MoveToLogDir(ctx context.Context, broker int32, p TopicPartition, path string) error {
	resp, err := c.askLiveBroker(ctx, broker, &kmsg.AlterReplicaLogDirsRequest{Version: 2, Dirs: []kmsg.AlterReplicaLogDirsRequestDir{
		{Dir: path, Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: p.Topic, Partitions: []int32{p.Partition}}}},
	}})
	switch r, _ := resp.(*kmsg.AlterReplicaLogDirsResponse); {
	case err != nil:
	case len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1:
		err = ErrProtocol
	case r.Topics[0].Partitions[0].ErrorCode != 0:
		err = Error(r.Topics[0].Partitions[0].ErrorCode)
	default:
		return nil
	}
	return &OpError{Op: "move", Subject: fmt.Sprintf("%v to %s of broker %d", p, path, broker), Err: err}
}

// askLiveBroker sends a request until it is answered, or the cluster does not list the broker.
func (c *Client) askLiveBroker(ctx context.Context, broker int32, req kmsg.Request) (resp kmsg.Response, err error) {
	err = c.retry(ctx, func() (err error) {
		if resp, err = c.requestUpTo(ctx, broker, req); err == nil || c.cluster.Refresh(ctx) != nil {
			return err
		}
		if _, known := c.cluster.View().Brokers[broker]; !known {
			return &finalError{ErrBrokerNotAvailable}
		}
		return err
	})
	return resp, err
}
