package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// Nodes coordinate changes of their cluster's size through one znode. They use a session of ZooKeeper's super user
// (Node.superClient), which may also reconfigure the ensemble.

// nodesPath holds, in decimal, the number of nodes to which the cluster has finished growing. An ephemeral child, named
// by an id, holds the line that a node at a new address wants in the ensemble's configuration. Persistent children
// record removals, see departures.
const nodesPath = zklayout.NodesPath

// readNodesZnode updates settledSize and departures from nodesPath. It creates that znode if it is missing. Every node
// calls it before it adds itself to the ensemble, so a new znode counts only the initial members.
func (n *Node) readNodesZnode(ctx context.Context, members zk.Membership) (zk.Stat, error) {
	for {
		st, err := n.readExistingNodesZnode(ctx)
		if !errors.Is(err, zk.ErrNoNode) {
			return st, err
		}
		if err := n.createNodesZnode(ctx, len(members.Servers)); err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return st, err
		}
	}
}

func (n *Node) readExistingNodesZnode(ctx context.Context) (zk.Stat, error) {
	data, st, err := n.superClient.Get(ctx, nodesPath)
	if err != nil {
		return st, err
	}
	gone, err := readDepartures(ctx, n.superClient, st)
	if err != nil {
		return st, err
	}
	settledSize, _ := strconv.Atoi(string(data)) // an unreadable value makes the cluster grow again
	n.departures.Store(gone)
	n.settledSize.Store(int64(settledSize))
	return st, nil
}

// createNodesZnode creates nodesPath. No node has started its broker yet. So if ZooKeeper knows of brokers, the data
// comes from an mq.Cluster or from a restored backup. If those brokers are fewer than the nodes, the cluster has yet to
// grow.
func (n *Node) createNodesZnode(ctx context.Context, nodes int) error {
	brokers, _, err := n.superClient.Children(ctx, zklayout.IncarnationsPath)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	if len(brokers) > 0 {
		nodes = min(nodes, len(brokers))
	}
	if err := zksession.EnsurePaths(ctx, &n.cfg.Broker, n.superClient, path.Dir(nodesPath)); err != nil {
		return err
	}
	_, err = n.superClient.Create(ctx, nodesPath, fmt.Append(nil, nodes), zk.Persistent, n.cfg.Broker.Znodes.ACL(nodesPath)...)
	return err
}

// departures are the nodes that are being removed, and those that were.
type departures struct{ leaving, removed []int32 }

func (d *departures) has(id int32) bool {
	return slices.Contains(d.leaving, id) || slices.Contains(d.removed, id)
}

// readDepartures reads the children of nodesPath, whose Stat is given.
func readDepartures(ctx context.Context, c *zk.Client, nodes zk.Stat) (*departures, error) {
	if nodes.NumChildren == 0 {
		return new(departures), nil
	}
	names, _, err := c.Children(ctx, nodesPath)
	if err != nil {
		return nil, err
	}
	return &departures{leaving: idsAfter(zklayout.LeavingPrefix, names), removed: idsAfter(zklayout.RemovedPrefix, names)}, nil
}

// idsAfter returns the sorted ids of those children of nodesPath whose path is prefix followed by an id.
func idsAfter(prefix string, children []string) (ids []int32) {
	for _, name := range children {
		text, hasPrefix := strings.CutPrefix(path.Join(nodesPath, name), prefix)
		if id, err := strconv.ParseInt(text, 10, 32); hasPrefix && err == nil {
			ids = append(ids, int32(id))
		}
	}
	slices.Sort(ids)
	return ids
}

// asSuperUser calls fn with the node's super user session, which it begins if needed, and the ensemble's configuration.
func (n *Node) asSuperUser(ctx context.Context, fn func(context.Context, zk.Membership) error) error {
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	if n.superClient != nil && n.superClient.Err() != nil {
		n.superClient.Abandon()
		n.superClient = nil
	}
	if n.superClient == nil {
		cfg := n.cfg.Broker.Zookeeper
		cfg.Auth = append(slices.Clone(cfg.Auth), zk.DigestAuth("node", n.password))
		cfg.OnState = nil
		cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)) // the broker's client logs the same outages
		c, err := zk.Connect(ctx, cfg)
		if err != nil {
			return err
		}
		n.superClient = c
	}

	members, _, err := n.superClient.Config(ctx)
	if err != nil {
		return err
	}
	if members.Version == 0 {
		return zk.ErrReconfigInProgress // the first leader has yet to store the configuration
	}
	return fn(ctx, members)
}

// reconfigure adds servers to members, or replaces their entries. It fails if members is no longer in force.
func (n *Node) reconfigure(ctx context.Context, members zk.Membership, servers ...zk.ServerSpec) error {
	change := zk.Reconfiguration{Joining: servers, Version: members.Version}
	// ZooKeeper accepts a server without a client address only in a whole list.
	if slices.ContainsFunc(servers, func(s zk.ServerSpec) bool { return s.Client == "" }) {
		kept := slices.DeleteFunc(slices.Clone(members.Servers), func(old zk.ServerSpec) bool {
			return slices.ContainsFunc(servers, func(s zk.ServerSpec) bool { return s.ID == old.ID })
		})
		change.Joining = nil
		change.Members = append(kept, servers...)
	}
	_, _, err := n.superClient.Reconfig(ctx, change)
	return err
}

// isRetriable reports whether an error of the ensemble is worth a retry.
func isRetriable(err error) bool {
	if errors.Is(err, ErrRemoved) {
		return false
	}
	raced := errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrReconfigInProgress)
	return raced || zksession.OutcomeOf(err) == zklayout.Unknown || errors.Is(err, zk.ErrNewConfigNoQuorum)
}
