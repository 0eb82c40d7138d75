package node

import (
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is a ZooKeeper server and a broker in one process. Three changes of a cluster's nodes take work after the
// start, which the controller's node does one step at a time:
//
//   - grow gives new nodes a vote in the ensemble, and then replicas.
//   - readdress puts a node's new address into the ensemble's configuration.
//   - advanceRemovals takes nodes out of the cluster.
//
// The progress is stored at the znode nodesPath, and every node keeps a copy: settledSize is the number of nodes to
// which the cluster has finished growing, and departures lists the nodes that are leaving or have left.

// maintainPeriod is how often a node checks a cluster whose nodes are not changing.
const maintainPeriod = time.Second

// maintain follows the cluster's growth and the removal of nodes, and drives both while this node's broker is the
// controller. Each round starts from what the ensemble holds, so the next controller continues where one has died.
func (n *Node) maintain() {
	largestSize := len(n.hosts)
	lastWarning := ""
	var spare spareLog
	for n.ctx.Err() == nil {
		period := maintainPeriod
		err := n.asSuperUser(n.ctx, func(ctx context.Context, members zk.Membership) error {
			if len(members.Servers) > largestSize {
				largestSize = len(members.Servers)
				n.saveMembers(largestSize) // notes on disk that this directory does not hold the whole cluster
				n.log.Info("the cluster has more nodes than this node lists: list all hosts at its next start", "nodes", largestSize)
			}
			err := n.advanceChanges(ctx, members)
			if n.isChanging(members) {
				period = nodeTick // shorter, so that the next step follows soon
			}
			return err
		})

		// The next round retries after any error. An error is logged, once, if it may not pass by itself, or if the
		// controller has refused to move a partition.
		newFailure := err != nil && n.ctx.Err() == nil && err.Error() != lastWarning
		if newFailure && (!isRetriable(err) || errors.Is(err, errMoveRefused)) {
			lastWarning = err.Error()
			n.log.Warn("a change of the cluster's nodes failed, and will be retried", "err", err,
				"cure", "check that all nodes run with the same list of hosts, and that they reach each other")
		}
		if err == nil {
			n.logLackOfSpare(&spare)
		}
		_ = retry.Sleep(n.ctx, beat.Next(period/8, period)) // ends together with the other timers of the process
	}
}

// isChanging reports whether the cluster is growing, or is removing a node.
func (n *Node) isChanging(members zk.Membership) bool {
	return int(n.settledSize.Load()) < len(members.Servers) || len(n.departures.Load().leaving) > 0
}

// advanceChanges is one round of maintain. Every node rereads nodesPath, and stops if it was removed. The controller's
// node also takes the next step of each change.
func (n *Node) advanceChanges(ctx context.Context, members zk.Membership) error {
	stat, err := n.readNodesZnode(ctx, members)
	// If the read has failed, the departures of an earlier round decide whether this node was removed.
	if !hasServerOf(members, n.cfg.ID) && n.departures.Load().has(n.cfg.ID) {
		return n.leave(ctx)
	}
	if err != nil || !n.Broker.Admin().Controls() {
		return err
	}
	return errors.Join(n.grow(ctx, members, stat.Version), n.readdress(ctx, members), n.advanceRemovals(ctx, members, stat.Version))
}
