package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is removed in four steps. Any node takes the first, and the controller's node the others.
//
//  1. The znode zklayout.LeavingPath is created, unless the removal would lose the quorum or a last copy.
//  2. The node's replicas move to the others.
//  3. A reconfiguration takes its server out of the ensemble. A node that sees this stops.
//  4. Once its broker's registration has ended, the cluster forgets the broker, and the znode becomes
//     zklayout.RemovedPath. That one keeps the node from joining again with its old directory.

// ErrRemoved is mq.ErrNodeRemoved.
var ErrRemoved = errors.New("the node was removed from its cluster")

// refuseIfRemoved refuses the start of a node that was removed. An empty node may take a removed one's id.
func (n *Node) refuseIfRemoved(ctx context.Context, member, fresh bool) error {
	switch gone := n.departures.Load(); {
	case slices.Contains(gone.removed, n.cfg.ID) && (fresh || member):
		return n.superClient.Delete(ctx, zklayout.RemovedPath(n.cfg.ID), zk.AnyVersion)
	case gone.has(n.cfg.ID) && !member:
		return fmt.Errorf("%w: to add it again, start it with an empty directory", ErrRemoved)
	}
	return nil
}

// leave ends a node that is no longer a member. After a power failure the others need its vote until they have stored
// an entry that follows the reconfiguration, so it makes a write first.
func (n *Node) leave(ctx context.Context) error {
	if _, err := n.superClient.Set(ctx, zklayout.LeavingPath(n.cfg.ID), nil, zk.AnyVersion); err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	n.log.Info("this node has been removed from the cluster, and stops")
	n.cancel(ErrRemoved)
	return nil
}

// remove handles a request to remove a node. It begins the removal unless that has begun, and reports the progress.
func (n *Node) remove(ctx context.Context, id int32) backend.Outcome {
	var out backend.Outcome
	err := errors.New("the node is starting, or has no session")
	if n.serving.Load() {
		if session := n.Broker.View().Session(); session != nil {
			out, err = n.askRemoval(ctx, session.ZK, id)
		}
	}
	switch {
	case errors.Is(err, zk.ErrNoAuth), errors.Is(err, zk.ErrQuotaExceeded):
		return backend.Outcome{Code: kerr.UnknownServerError, Text: err.Error()}
	case err != nil: // the client asks again
		return backend.Outcome{Code: kerr.ReassignmentInProgress, Text: fmt.Sprintf("node %d cannot tell: %v", n.cfg.ID, err)}
	}
	return out
}

// askRemoval takes step 1 unless that is done, and returns the progress. The zero Outcome means that the node is gone.
func (n *Node) askRemoval(ctx context.Context, c *zk.Client, id int32) (out backend.Outcome, err error) {
	if err := c.Sync(ctx, nodesPath); err != nil {
		return out, err
	}
	settledSize, st, err := c.Get(ctx, nodesPath)
	if err != nil {
		return out, err
	}
	gone, err := readDepartures(ctx, c, st)
	if err != nil {
		return out, err
	}
	members, _, err := c.Config(ctx)
	_, member := memberOf(members, configkeys.ServerID(id))
	wasRemoved := slices.Contains(gone.removed, id)
	if err != nil || (wasRemoved && !member) {
		return out, err
	}

	if session := n.Broker.View().Session(); session != nil { // a node that has just started must count as running
		session.AwaitRegistrations(ctx)
	}
	plan := n.planRemoval(members, n.Broker.View().Image(), append(slices.Clone(gone.leaving), id))
	if !slices.Contains(gone.leaving, id) {
		if out = n.refuseRemoval(members, plan, id); out.Code != kerr.None {
			return out, nil
		}
		// The check of the version fails one of two concurrent removals, each of which expects the other's node to
		// stay.
		ops := []zk.Op{zk.SetOp(nodesPath, settledSize, st.Version), zk.CreateOp(zklayout.LeavingPath(id), nil, zk.Persistent, n.cfg.Broker.Znodes.ACL(nodesPath)...)}
		if wasRemoved { // it has joined again with an earlier release
			ops = append(ops, zk.DeleteOp(zklayout.RemovedPath(id), zk.AnyVersion))
		}
		if _, err := c.Multi(ctx, ops...); err != nil {
			return out, err
		}
		n.log.Info("a node is being removed", "removing", id, "partitions", plan.replicasLeft[id])
	}

	text := fmt.Sprintf("%d partitions have yet to leave it", plan.replicasLeft[id])
	if plan.replicasLeft[id] == 0 {
		text = "its vote and its registration have yet to end"
	}
	if why := cmp.Or(plan.blocked, plan.lacksQuorum()); why != "" {
		text += ", and " + why
	}
	return backend.Outcome{Code: kerr.ReassignmentInProgress, Text: text}, nil
}

// refuseRemoval returns why a removal must not begin, or the zero Outcome.
func (n *Node) refuseRemoval(members zk.Membership, plan *removal, id int32) backend.Outcome {
	if !slices.ContainsFunc(members.Servers, func(s zk.ServerSpec) bool { return n.brokerOf(s) == id }) {
		return backend.Outcome{Code: kerr.BrokerIDNotRegistered, Text: fmt.Sprintf("the cluster has no node %d", id)}
	}
	for _, other := range plan.img.BrokerIDs() {
		if !plan.img.Features[other].Removals {
			return backend.Outcome{Code: kerr.UnsupportedVersion, Text: fmt.Sprintf("broker %d runs a release that cannot remove nodes", other)}
		}
	}
	if why := cmp.Or(plan.lacksQuorum(), plan.blocked); why != "" {
		return backend.Outcome{Code: kerr.PolicyViolation, Text: why}
	}
	return backend.Outcome{}
}

// advanceRemovals takes the next step of the removals.
func (n *Node) advanceRemovals(ctx context.Context, members zk.Membership, version int32) error {
	leaving := n.departures.Load().leaving
	if len(leaving) == 0 {
		return nil
	}

	plan := n.planRemoval(members, n.Broker.View().Image(), leaving)
	if len(plan.moves) > 0 {
		n.log.Info("moving partitions off nodes that are being removed", "starting", len(plan.moves), "nodes", leaving)
		return n.reassign(ctx, plan.moves)
	}
	// Find a node without replicas that is ready for step 3 (it is still a member) or step 4 (its broker is gone).
	at := slices.IndexFunc(leaving, func(id int32) bool {
		_, member := memberOf(members, configkeys.ServerID(id))
		return plan.replicasLeft[id] == 0 && (member || plan.img.Brokers[id] == nil)
	})
	if at < 0 {
		return nil
	}
	id := leaving[at]

	// A topic may just have been placed there, and not be in the image yet.
	_ = retry.Sleep(ctx, nodeTick)
	if plan = n.planRemoval(members, n.Broker.View().Image(), leaving); plan.replicasLeft[id] > 0 {
		return nil
	}
	if _, member := memberOf(members, configkeys.ServerID(id)); !member {
		return n.forgetBroker(ctx, plan.img, id, len(members.Servers), version)
	}
	if plan.lacksQuorum() != "" {
		return nil
	}

	change := zk.Reconfiguration{Version: members.Version}
	for _, s := range members.Servers {
		s.Observer = s.Observer && !slices.Contains(plan.voters, n.brokerOf(s))
		if s.ID != configkeys.ServerID(id) {
			change.Members = append(change.Members, s)
		}
	}
	_, _, err := n.superClient.Reconfig(ctx, change)
	return err
}

// forgetBroker deletes what the cluster knows of a removed node's broker, which then no longer counts as one that is
// down.
func (n *Node) forgetBroker(ctx context.Context, img *metadata.Image, id int32, members int, version int32) error {
	acl := n.cfg.Broker.Znodes.ACL
	for topic, t := range img.Tombstones {
		confirm := zklayout.TombstoneConfirmPath(topic, id)
		if !t.Confirmed[id] && slices.Contains(t.Brokers(), id) {
			if _, err := n.superClient.Create(ctx, confirm, nil, zk.Persistent, acl(confirm)...); err != nil && !errors.Is(err, zk.ErrNodeExists) && !errors.Is(err, zk.ErrNoNode) {
				return err
			}
		}
	}
	for _, znode := range []string{zklayout.SuspicionPath(id), zklayout.ReportPath(id), zklayout.IncarnationPath(id)} {
		if err := n.superClient.Delete(ctx, znode, zk.AnyVersion); err != nil && !errors.Is(err, zk.ErrNoNode) {
			return err
		}
	}
	_, err := n.superClient.Multi(ctx, zk.SetOp(nodesPath, fmt.Append(nil, min(int(n.settledSize.Load()), members)), version),
		zk.DeleteOp(zklayout.LeavingPath(id), zk.AnyVersion), zk.CreateOp(zklayout.RemovedPath(id), nil, zk.Persistent, acl(nodesPath)...))
	if err == nil {
		n.log.Info("a node has been removed", "removed", id, "nodes", members)
	}
	return err
}

// removal is the plan for removing some nodes.
type removal struct {
	img          *metadata.Image
	leaving      []int32
	staying      []int32 // the other members
	live         []int32 // those of them that run
	voters       []int32 // those of them that will have votes
	racks        map[int32]string
	replicaCount map[int32]int // replicas, by broker

	moves        []controller.Move // the reassignments to begin now
	replicasLeft map[int32]int     // partitions that still have a replica there, by broker
	blocked      string            // why one of them cannot move now; may be empty
}

func (r *removal) runs(id int32) bool { return r.img.Brokers[id] != nil && !r.img.Suspected(id) }

func (r *removal) leaves(id int32) bool { return slices.Contains(r.leaving, id) }

// lacksQuorum says why the nodes that stay could not go on by themselves, or nothing.
func (r *removal) lacksQuorum() string {
	down := slices.DeleteFunc(slices.Clone(r.voters), r.runs)
	switch {
	case len(r.staying) == 0:
		return "no other node would be left"
	case len(r.voters) == 0:
		return fmt.Sprintf("none of the nodes %v that would be left is running", r.staying)
	case 2*len(down) >= len(r.voters):
		return fmt.Sprintf("the voters %v would be left without a quorum, since %v are down: start or remove those first", r.voters, down)
	}
	return ""
}

func (n *Node) planRemoval(members zk.Membership, img *metadata.Image, leaving []int32) *removal {
	r := &removal{img: img, leaving: leaving, racks: map[int32]string{}, replicaCount: map[int32]int{}, replicasLeft: map[int32]int{}}
	for _, s := range members.Servers {
		id := n.brokerOf(s)
		if r.leaves(id) {
			continue
		}
		r.staying = append(r.staying, id)
		if !s.Observer {
			r.voters = append(r.voters, id)
		}
		if r.runs(id) {
			r.live = append(r.live, id)
			r.racks[id] = img.Brokers[id].Rack
		}
	}
	if len(r.voters) == 0 && len(r.live) > 0 {
		r.voters = r.live[:1] // an observer takes over
	}
	r.planMoves()
	return r
}

// planMoves finds new replicas for the partitions of the leaving nodes, movesMax at a time.
func (r *removal) planMoves() {
	var affected []controller.TopicPartition
	for _, name := range r.img.TopicNames() {
		for i, p := range r.img.Topics.Get(name).Partitions {
			for _, id := range p.Replicas {
				r.replicaCount[id]++
				r.replicasLeft[id] += oneIf(r.leaves(id))
			}
			if !r.img.Deleting[name] && slices.ContainsFunc(p.Replicas, r.leaves) {
				affected = append(affected, controller.TopicPartition{Topic: name, Partition: int32(i)})
			}
		}
	}

	copying := 0
	for _, tp := range affected {
		t := r.img.Topics.Get(tp.Topic)
		p := &t.Partitions[tp.Partition]
		removing := t.Removing[tp.Partition]
		now := slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool { return slices.Contains(removing, id) })
		next, blocked := r.replace(now)
		if p.Version >= 0 && !slices.ContainsFunc(p.State.ISR, r.runs) {
			blocked = fmt.Sprintf("has its last copy on the nodes %v, which are down: start one of them, elect an unclean leader, or delete the topic", p.State.ISR)
		}
		switch {
		case blocked != "":
			r.blocked = cmp.Or(r.blocked, fmt.Sprintf("partition %s-%d %s", tp.Topic, tp.Partition, blocked))
		case slices.Equal(next, now):
			copying++
		default:
			r.moves = append(r.moves, controller.Move{TopicPartition: tp, Replicas: next})
		}
	}
	r.moves = r.moves[:min(len(r.moves), max(movesMax-copying, 0))]
}

// replace returns a partition's replicas without the leaving nodes. A reassignment ends only when all its replicas are
// in sync, so those that are down are replaced too. The partition gets fewer replicas only if too few nodes stay, or if
// it keeps three.
func (r *removal) replace(replicas []int32) (next []int32, blocked string) {
	next = slices.Clone(replicas)
	for i, id := range replicas {
		if !r.leaves(id) && r.runs(id) {
			continue
		}
		next[i] = -1
		if other, ok := placement.LeastLoaded(r.live, next, r.racks, r.replicaCount); ok {
			next[i] = other
			r.replicaCount[other]++
		}
	}
	next = slices.DeleteFunc(next, func(id int32) bool { return id < 0 })
	if len(next) < max(min(len(replicas), len(r.staying), votersMin), 1) {
		return nil, fmt.Sprintf("needs a replica on the nodes %v, which are down: start or remove those first", slices.DeleteFunc(slices.Clone(r.staying), r.runs))
	}
	return next, ""
}
