package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is a ZooKeeper server and a broker in one process. A new node joins as an observer without replicas, so it
// adds no fault tolerance yet. The controller's node changes that in steps, and may die after any of them. The cluster
// counts as grown only when all steps are done.
//
// Each call of grow takes the first step that is missing. It makes live observers voters, once that gives at least
// votersMin voters. It then copies partitions to the new nodes. Last, it writes the number of nodes to nodesPath. That
// number is called the settled size.

// votersMin is the smallest useful number of voters above one: two would both have to run.
const votersMin = 3

// isNode implements brokercfg.Owner.IsNode: the broker has a server in the ensemble, and is not departing.
func (n *Node) isNode(id int32) bool {
	return hasServerOf(n.Server.Membership(), id) && !n.departures.Load().has(id)
}

// hasBroker reports whether the broker id, running or not, belongs to one of the ensemble's servers.
func (n *Node) hasBroker(members zk.Membership, id int32) bool {
	return slices.ContainsFunc(members.Servers, func(s zk.ServerSpec) bool { return n.brokerOf(s) == id })
}

// liveNodes returns the members whose brokers run, are not suspected of a failure, and are not being removed.
func (n *Node) liveNodes(members zk.Membership, img *metadata.Image) []int32 {
	leaving := n.departures.Load().leaving
	return slices.DeleteFunc(img.BrokerIDs(), func(id int32) bool {
		return img.Suspected(id) || slices.Contains(leaving, id) || !n.hasBroker(members, id)
	})
}

// grow takes the next step: votes for new nodes, then replicas on them, then the new settled size. nodesVersion is the
// version of nodesPath that this round has read.
func (n *Node) grow(ctx context.Context, members zk.Membership, nodesVersion int32) error {
	img := n.Broker.View().Image()
	live := n.liveNodes(members, img)
	if len(live) > 1 && n.secondBrokerSeenAt.IsZero() {
		n.secondBrokerSeenAt = time.Now()
	}

	voters := 0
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
	hasNewNodes := settledSize < len(members.Servers)
	allLive := len(live) >= len(members.Servers)
	if lacking > 0 || !hasNewNodes || !allLive {
		return nil
	}
	return n.settle(ctx, settledSize, live, voters, nodesVersion)
}

// settle records the number of live nodes as the new settled size, unless it is too early for that.
func (n *Node) settle(ctx context.Context, formerSize int, live []int32, voters int, nodesVersion int32) error {
	if formerSize == 1 && time.Since(n.secondBrokerSeenAt) < 2*wire.BrokerDiscoveryMillis*time.Millisecond {
		return nil // clients survive the first node's failure only after they have discovered another broker
	}

	// A topic may just have been placed on fewer brokers, and not be in the image yet.
	_ = retry.Sleep(ctx, nodeTick)
	if _, lacking := planMoreReplicas(n.Broker.Config(), n.Broker.View().Image(), formerSize, live); lacking > 0 {
		return nil
	}
	if _, err := n.superClient.Set(ctx, nodesPath, fmt.Append(nil, len(live)), nodesVersion); err != nil {
		return err
	}
	n.log.Info("the cluster has grown", "nodes", len(live), "voters", voters)
	n.warnOfSingleReplicas(n.Broker.View().Image())
	return nil
}

// warnOfSingleReplicas logs the topics that still have one replica after the cluster has grown. The usual cause is the
// replication factor of 1 in Kafka's sample configuration.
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
		"settings and restart, which fixes internal topics, and use vivarium reassign-partitions for the others",
		"topics", len(single), "first", single[:min(len(single), namesMax)])
}

var errMoveRefused = errors.New("a partition gets no other replicas") // the controller has refused a move

// reassign asks for all moves at once, so that the controller writes those of a topic together.
func (n *Node) reassign(ctx context.Context, moves []placement.Partition) error {
	errs := make([]error, len(moves))
	var wg sync.WaitGroup
	for i, m := range moves {
		wg.Go(func() {
			out := n.Broker.Admin().Reassign(ctx, m.Topic, m.Index, m.Replicas, backend.MoveOptions{})
			outdated := out.Code == kerr.NotController || out.Code == kerr.UnknownTopicOrPartition
			if out.Code != kerr.None && !outdated {
				errs[i] = fmt.Errorf("%w: %s-%d: %v: %s", errMoveRefused, m.Topic, m.Index, out.Code, out.Text)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// defaultFactor is how many replicas a topic gets by default where there are enough brokers.
func defaultFactor(c *brokercfg.Config, topic string) int {
	return int(cmp.Or(c.ConfiguredFactor(topic), brokercfg.DefaultReplicas))
}

// wantedFactors returns the replication factor of each topic whose partitions may be due more replicas.
func wantedFactors(c *brokercfg.Config, img *metadata.Image, formerSize int, nodes []int32) map[string]int {
	wanted := map[string]int{}
	for name := range img.Topics.Keys() {
		if !img.Deleting[name] && (formerSize < len(nodes) || topicname.Internal(name)) {
			wanted[name] = min(defaultFactor(c, name), len(nodes))
		}
	}
	return wanted
}

// isDueReplicas reports whether a partition has fewer replicas than usual only because the cluster was too small: it
// has one on every node that the cluster had, or belongs to an internal topic.
func isDueReplicas(t *metadata.Topic, partition int32, wantedFactor, formerSize int) bool {
	wasOnAllNodes := t.Factor(partition) >= formerSize
	return t.Factor(partition) < wantedFactor && (wasOnAllNodes || topicname.Internal(t.Name))
}

// planMoreReplicas is metadata.Image.PlanGrowth for the partitions that are due more replicas.
func planMoreReplicas(c *brokercfg.Config, img *metadata.Image, formerSize int, nodes []int32) (moves []placement.Partition, lacking int) {
	wantedFactor := wantedFactors(c, img, formerSize, nodes)
	return img.PlanGrowth(slices.Sorted(maps.Keys(wantedFactor)), nodes, func(t *metadata.Topic, partition int32) int {
		if isDueReplicas(t, partition, wantedFactor[t.Name], formerSize) {
			return wantedFactor[t.Name]
		}
		return 0
	})
}

// countLackingInternal counts the partitions of internal topics that have yet to get more replicas.
func countLackingInternal(c *brokercfg.Config, img *metadata.Image, nodes []int32) int {
	const formerSize = nodesMax // as if the cluster had not grown, which leaves out the other topics
	_, lacking := planMoreReplicas(c, img, formerSize, nodes)
	return lacking
}

// countLackingAt counts the partitions that are due more replicas, and have none in sync on the node id. It leaves out
// those whose new replicas go to other nodes.
func countLackingAt(id int32, c *brokercfg.Config, img *metadata.Image, formerSize int, nodes []int32) (lacking int) {
	for name, factor := range wantedFactors(c, img, formerSize, nodes) {
		t := img.Topics.Get(name)
		for i := range int32(len(t.Partitions)) {
			p := &t.Partitions[i]
			isHere := slices.Contains(p.State.ISR, id) || (!p.HasState() && slices.Contains(p.Replicas, id))
			goesElsewhere := len(t.Adding[i]) > 0 && !slices.Contains(p.Replicas, id)
			lacking += oneIf(isDueReplicas(t, i, factor, formerSize) && !isHere && !goesElsewhere)
		}
	}
	return lacking
}

func oneIf(ok bool) int {
	if ok {
		return 1
	}
	return 0
}
