package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/zk"
)

// A new node joins as an observer without replicas, so it adds no fault tolerance yet. The controller's node changes
// that in steps, and may die after any of them. The cluster counts as grown only when all steps are done.
//
// Each call of grow takes the first step that is missing. It makes live observers voters, once that gives at least
// votersMin voters. It then copies partitions to the new nodes. Last, it writes the number of nodes to nodesPath.

const (
	// maintainPeriod is how often a node checks a cluster that is not growing.
	maintainPeriod = time.Second
	// votersMin is the smallest useful number of voters above one: two would both have to run.
	votersMin = 3
	// movesMax is how many partitions are copied to new nodes at a time.
	movesMax = 128
)

// maintain follows the cluster's growth and the removal of nodes, and drives both while this node's broker is the
// controller. Each round starts from what the ensemble holds, so the next controller continues where one has died.
func (n *Node) maintain() {
	listed, lastWarning := len(n.hosts), ""
	for n.ctx.Err() == nil {
		period := maintainPeriod
		err := n.asSuperUser(n.ctx, func(ctx context.Context, members zk.Membership) error {
			if len(members.Servers) > listed {
				listed = len(members.Servers)
				n.saveMembers(listed)
				n.log.Info("the cluster has more nodes than this one lists: list all hosts at its next start", "nodes", listed)
			}
			st, err := n.readNodesZnode(ctx, members)
			gone := n.departures.Load()
			if int(n.settledSize.Load()) < len(members.Servers) || len(gone.leaving) > 0 {
				period = nodeTick // a change is under way, so check more often
			}
			if _, member := memberOf(members, n.ownServerSpec().ID); !member && gone.has(n.cfg.ID) {
				return n.leave(ctx)
			}
			if err != nil || !n.Broker.Admin().Controls() {
				return err
			}
			return errors.Join(n.grow(ctx, members, st.Version), n.readdress(ctx, members), n.advanceRemovals(ctx, members, st.Version))
		})
		newFailure := err != nil && n.ctx.Err() == nil && err.Error() != lastWarning
		if newFailure && (!isRetriable(err) || errors.Is(err, errMoveRefused)) {
			lastWarning = err.Error()
			n.log.Warn("a change of the cluster's nodes failed, and is tried again", "err", err,
				"cure", "check that all nodes run with the same list of hosts, and that they reach each other")
		}
		_ = retry.Sleep(n.ctx, period)
	}
}

// readdress changes the address of a member that is down, if a new node with its id has asked for that.
func (n *Node) readdress(ctx context.Context, members zk.Membership) error {
	if len(n.cfg.Voters) > 0 {
		return n.readdressFromVoters(ctx, members)
	}
	names, _, err := n.superClient.Children(ctx, nodesPath)
	for _, name := range names {
		id, _ := strconv.ParseInt(name, 10, 32)
		was, member := memberOf(members, id)
		if !member {
			continue
		}
		data, _, _ := n.superClient.Get(ctx, path.Join(nodesPath, name))
		now, err := zk.ParseServerSpec(id, string(data))
		if err != nil || sameAddresses(was, now) || n.Broker.View().Image().Brokers[int32(id)] != nil {
			continue
		}
		now.Observer = was.Observer
		return n.reconfigure(ctx, members, now)
	}
	return err
}

// isNode implements brokercfg.Owner.IsNode.
func (n *Node) isNode(id int32) bool {
	_, member := memberOf(n.Server.Membership(), configkeys.ServerID(id))
	return member && !n.departures.Load().has(id)
}

// liveNodes are the members whose brokers run, without those that are being removed.
func (n *Node) liveNodes(members zk.Membership, img *metadata.Image) []int32 {
	leaving := n.departures.Load().leaving
	return slices.DeleteFunc(img.BrokerIDs(), func(id int32) bool {
		return img.Suspected(id) || slices.Contains(leaving, id) || !slices.ContainsFunc(members.Servers, func(s zk.ServerSpec) bool { return n.brokerOf(s) == id })
	})
}

// grow takes the next step: votes for new nodes, then replicas on them, then the record that both are done.
func (n *Node) grow(ctx context.Context, members zk.Membership, version int32) error {
	img := n.Broker.View().Image()
	live := n.liveNodes(members, img)
	voters := 0
	if len(live) > 1 && n.secondBrokerSeenAt.IsZero() {
		n.secondBrokerSeenAt = time.Now()
	}

	var promoted []zk.ServerSpec
	for _, s := range members.Servers {
		voters += oneIf(!s.Observer)
		if s.Observer && slices.Contains(live, n.brokerOf(s)) {
			s.Observer = false
			promoted = append(promoted, s)
		}
	}
	if len(promoted) > 0 && voters+len(promoted) >= votersMin {
		return n.reconfigure(ctx, members, promoted...)
	}

	settledSize := int(n.settledSize.Load())
	moves, lacking := planMoreReplicas(n.Broker.Config(), img, settledSize, live)
	if len(moves) > 0 {
		n.log.Info("copying partitions to more nodes", "starting", len(moves), "left", lacking)
		return n.reassign(ctx, moves)
	}
	if lacking > 0 || settledSize >= len(members.Servers) || len(live) < len(members.Servers) {
		return nil
	}
	if settledSize == 1 && time.Since(n.secondBrokerSeenAt) < 2*wire.BrokerDiscoveryMillis*time.Millisecond {
		return nil // the first node must not fail before its clients know another
	}

	// A topic may just have been placed on fewer brokers, and not be in the image yet.
	_ = retry.Sleep(ctx, nodeTick)
	if _, lacking = planMoreReplicas(n.Broker.Config(), n.Broker.View().Image(), settledSize, live); lacking > 0 {
		return nil
	}
	_, err := n.superClient.Set(ctx, nodesPath, fmt.Append(nil, len(live)), version)
	if err == nil {
		n.log.Info("the cluster has grown", "nodes", len(live), "voters", voters)
		n.warnOfSingleReplicas(n.Broker.View().Image())
	}
	return err
}

// warnOfSingleReplicas logs the topics that growth has left with one replica, as the factors in Kafka's sample file do.
func (n *Node) warnOfSingleReplicas(img *metadata.Image) {
	var single []string
	for name := range img.Topics.Keys() {
		if !img.Deleting[name] && img.Topics.Get(name).Factor(0) == 1 {
			single = append(single, name)
		}
	}
	if len(single) == 0 {
		return
	}

	const namesMax = 10
	slices.Sort(single)
	n.log.Warn("some topics still have one replica, and fail with its node; remove each replication.factor=1 from the "+
		"settings and restart, which mends internal topics, and use vivarium reassign-partitions for the others",
		"topics", len(single), "first", single[:min(len(single), namesMax)])
}

var errMoveRefused = errors.New("a partition gets no other replicas")

// reassign asks for all moves at once, so that the controller writes those of a topic together.
func (n *Node) reassign(ctx context.Context, moves []controller.Move) error {
	errs := make([]error, len(moves))
	var wg sync.WaitGroup
	for i, m := range moves {
		wg.Go(func() {
			switch out := n.Broker.Admin().Reassign(ctx, m.Topic, m.Partition, m.Replicas, false); out.Code {
			case kerr.None, kerr.NotController, kerr.UnknownTopicOrPartition:
			default:
				errs[i] = fmt.Errorf("%w: %s-%d: %v: %s", errMoveRefused, m.Topic, m.Partition, out.Code, out.Text)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// defaultFactor is how many replicas a topic gets by default where there are enough brokers.
func defaultFactor(c *brokercfg.Config, topic string) int {
	factor := c.DefaultReplicationFactor
	switch {
	case topic == topicname.Offsets:
		factor = c.OffsetsTopicReplicationFactor
	case topic == topicname.Transactions:
		factor = c.TxnTopicReplicationFactor
	case topicname.Internal(topic):
		factor = cmp.Or(c.ShareTopicReplicationFactor, c.OffsetsTopicReplicationFactor)
	}
	return int(cmp.Or(factor, brokercfg.DefaultReplicas))
}

// planMoreReplicas plans more replicas for partitions that have fewer than usual only because the cluster was too
// small: those with a replica on every node that the cluster had, and those of internal topics. lacking counts all such
// partitions, including those that are being copied or wait their turn.
func planMoreReplicas(c *brokercfg.Config, img *metadata.Image, formerSize int, nodes []int32) (moves []controller.Move, lacking int) {
	factors := map[string]int{}
	for name := range img.Topics.Keys() {
		if !img.Deleting[name] && (formerSize < len(nodes) || topicname.Internal(name)) {
			factors[name] = min(defaultFactor(c, name), len(nodes))
		}
	}

	replicaCount := map[int32]int{}
	leads := map[int32]int{}
	copying := 0
	for _, name := range slices.Sorted(maps.Keys(factors)) {
		t := img.Topics.Get(name)
		for i := range int32(len(t.Partitions)) {
			p := &t.Partitions[i]
			lacks := t.Factor(i) < factors[name] && (t.Factor(i) >= formerSize || topicname.Internal(name))
			moving := len(t.Adding[i])+len(t.Removing[i]) > 0
			lacking = lacking + oneIf(lacks)
			copying = copying + oneIf(lacks && moving)
			if lacks && !moving && img.Leader(p) >= 0 {
				moves = append(moves, controller.Move{TopicPartition: controller.TopicPartition{Topic: name, Partition: i}, Replicas: p.Replicas})
				continue
			}
			for at, id := range p.Replicas {
				replicaCount[id]++
				leads[id] += oneIf(at == 0)
			}
		}
	}

	moves = moves[:min(len(moves), max(movesMax-copying, 0))]
	for i := range moves {
		m := &moves[i]
		m.Replicas = slices.Clone(m.Replicas)
		for len(m.Replicas) < factors[m.Topic] {
			id, _ := placement.LeastLoaded(nodes, m.Replicas, nil, replicaCount) // no factor exceeds len(nodes)
			m.Replicas = append(m.Replicas, id)
		}
		slices.SortStableFunc(m.Replicas, func(a, b int32) int { return leads[a] - leads[b] })
		leads[m.Replicas[0]]++
		for _, id := range m.Replicas {
			replicaCount[id]++
		}
	}
	return moves, lacking
}

func oneIf(ok bool) int {
	if ok {
		return 1
	}
	return 0
}
