package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/zk"
)

// A node has three probes, each stricter than the one before:
//
//   - Health: its server and its broker work.
//   - Serving: it has also caught up. That does not depend on the other nodes, as long as a majority runs.
//   - Ready: the whole cluster has also finished growing.
//
// None of them fails only because the cluster could not survive another failure. HealthDetails and the log say that.

// Health reports the health of the server and the broker.
func (n *Node) Health() error {
	if err := n.Err(); err != nil {
		return err
	}
	if err := n.Server.Health(); err != nil {
		return fmt.Errorf("%w: %w", broker.ErrNotServing, err)
	}
	return n.Broker.Health()
}

// Serving returns nil if the node is healthy, has caught up and, if it is joining, has its vote and its replicas.
func (n *Node) Serving() error {
	if err := n.Health(); err != nil {
		return err
	}
	members := n.Server.Membership()
	own, isMember := memberOf(members, n.cfg.Server.ID)
	isDueVote := len(members.Servers)+n.countUnjoined(members) >= votersMin
	if !isMember || (own.Observer && isDueVote) {
		return fmt.Errorf("%w: node %d is joining, and gets its vote when %d nodes run", broker.ErrNotServing, n.cfg.ID, votersMin)
	}

	img := n.Broker.View().Image()
	if lacking := countLackingAt(n.cfg.ID, n.Broker.Config(), img, int(n.settledSize.Load()), n.liveNodes(members, img)); lacking > 0 {
		return fmt.Errorf("%w: node %d is joining, and %d partitions have yet to be copied", broker.ErrNotServing, n.cfg.ID, lacking)
	}
	return n.Broker.CaughtUp()
}

// Ready waits until the broker is ready, and the cluster has finished growing.
func (n *Node) Ready(ctx context.Context) error {
	return broker.AwaitServing(ctx, n.log, func() error {
		if err := n.Health(); err != nil {
			return err
		}
		members := n.Server.Membership()
		if want := len(members.Servers) + n.countUnjoined(members); int(n.settledSize.Load()) < want {
			return fmt.Errorf("%w: the cluster is growing to %d nodes, of which %d have joined", broker.ErrNotServing, want, len(members.Servers))
		}
		img := n.Broker.View().Image()
		if lacking := countLackingInternal(n.Broker.Config(), img, n.liveNodes(members, img)); lacking > 0 {
			return fmt.Errorf("%w: %d partitions of internal topics are being copied", broker.ErrNotServing, lacking)
		}
		return n.Broker.CaughtUp()
	})
}

// countUnjoined counts the hosts that have yet to join.
func (n *Node) countUnjoined(members zk.Membership) (count int) {
	gone := n.departures.Load()
	for _, h := range n.hosts {
		count += oneIf(!hasServerOf(members, h.id) && !gone.has(h.id))
	}
	return count
}

// HealthDetails returns those of the broker, and says if the cluster has no spare vote.
func (n *Node) HealthDetails() []string {
	details := n.Broker.HealthDetails()
	if lack := n.findLackOfSpare(); lack != nil {
		details = append(details, fmt.Sprintf("node %d: no node may fail, since %s: %s", n.cfg.ID, lack.cause, lack.cure))
	}
	return details
}

// lackOfSpare says why the failure of one more node could stop the cluster.
type lackOfSpare struct {
	cause, cure string
	mayPass     bool // the nodes that are missing are listed, as during a deploy or a growth
}

// findLackOfSpare returns nil if any one node may fail, or if this node is meant to be alone.
func (n *Node) findLackOfSpare() *lackOfSpare {
	members := n.Server.Membership()
	img := n.Broker.View().Image()
	voters := 0
	var away []int32
	for _, s := range members.Servers {
		id := n.brokerOf(s)
		voters += oneIf(!s.Observer)
		if !s.Observer && (!isRegistered(img, id) || img.Suspected(id)) {
			away = append(away, id)
		}
	}
	nodes := len(members.Servers) + n.countUnjoined(members)
	running := voters - len(away)
	survivesOneMore := 2*(running-1) > voters

	switch {
	case nodes == 1 || survivesOneMore:
		return nil
	case nodes < votersMin:
		return &lackOfSpare{cause: "two nodes have no spare vote", cure: "list three hosts, and start the third"}
	case voters < votersMin:
		return &lackOfSpare{cause: "the cluster has yet to grow to three voters", cure: "start all hosts", mayPass: true}
	}

	lack := &lackOfSpare{cause: fmt.Sprintf("the voters %v of %d are down", away, voters), cure: "start them, empty if their disks are lost"}
	lack.mayPass = !slices.ContainsFunc(away, func(id int32) bool { return !n.lists(id) })
	if running >= votersMin {
		lack.cure += ", or take them out with vivarium remove-node (Client.RemoveNode)"
	}
	return lack
}

func (n *Node) lists(id int32) bool {
	return slices.ContainsFunc(n.hosts, func(h nodeHost) bool { return h.id == id })
}

// spareLogDelay is how long the log keeps quiet about a lack of a spare vote that may pass.
const spareLogDelay = time.Minute

// spareLog is what logLackOfSpare remembers. The zero value stands for a cluster with a spare vote.
type spareLog struct {
	cause  string
	since  time.Time
	logged bool
}

// logLackOfSpare logs each cause once for as long as it lasts. Only maintain calls it.
func (n *Node) logLackOfSpare(state *spareLog) {
	lack := n.findLackOfSpare()
	if lack == nil {
		*state = spareLog{}
		return
	}
	if lack.cause != state.cause {
		*state = spareLog{cause: lack.cause, since: time.Now()}
	}

	isDue := !lack.mayPass || time.Since(state.since) >= spareLogDelay
	if isDue && !state.logged {
		state.logged = true
		n.log.Warn("no node may fail, since "+lack.cause, "cure", lack.cure)
	}
}
