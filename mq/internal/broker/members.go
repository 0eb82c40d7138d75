package broker

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// saveMembers tells a later repair which directories belong to a cluster that has its ensemble in its DataDir.
func (c *Cluster) saveMembers() {
	if root := c.owner().Root; root == "" || root != c.brokerRoot {
		return
	}
	var names []string
	for _, id := range c.IDs() {
		names = append(names, hostName(id))
	}
	for _, id := range c.ensemble.IDs() {
		names = append(names, serverName(int32(id)))
	}
	_ = logdir.SaveMembers(vfs.OS, c.cfg.DataDir, names) // a full disk must not fail the start
}

// saveMembers does the same for a node that is alone, and has all its files in its DataDir. A node with peers has no
// list, since its directory does not hold the whole cluster.
func (n *Node) saveMembers(servers int) {
	c := &n.cfg
	var names []string
	if servers == 1 && c.Broker.Owner.Root != "" {
		names = []string{hostName(c.ID), serverName(c.ID)}
	}
	_ = logdir.SaveMembers(c.FS, c.DataDir, names) // a full disk must not fail the start
}

// inOneDir reports whether the node's server and broker keep their files directly below its DataDir.
func (c *NodeConfig) inOneDir() bool {
	return c.Server.DataLogDir == "" && c.Broker.DataDir == BrokerDir(c.DataDir, c.ID)
}

// startServer starts the node's server. A node that is alone begins a new ensemble if it is fresh, or if a repair has
// found its server's files gone.
func (n *Node) startServer(ctx context.Context, fresh bool) (err error) {
	c, alone := &n.cfg, len(n.hosts) == 1
	renewed := alone && !fresh && logdir.ReadConsent(c.FS, c.Broker.DataDir).NewCluster
	if renewed {
		if err := n.checkStart(ctx, true); err != nil {
			return err
		}
	}

	c.Server.Bootstrap = renewed || (fresh && (alone || c.Server.Bootstrap))
	n.Server, err = zk.StartServer(ctx, c.Server)
	if errors.Is(err, zk.ErrNoState) && len(logdir.Members(c.FS, c.DataDir)) > 0 {
		return fmt.Errorf("%w: restore that directory, or run vivarium repair %s", err, c.DataDir)
	}
	return err
}

// ensembleError is an error of the own ensemble's start. Its advice names the cluster's whole directory in place of the
// server's, because only a repair of both can tell which topics the damage costs.
type ensembleError struct {
	err              error
	root, serverRoot string
}

func (e ensembleError) Error() string {
	const command = "vivarium repair "
	text := strings.Replace(e.err.Error(), command+filepath.Join(e.serverRoot, serverName(1))+" ", command+e.root+" ", 1)
	return "mq: the cluster's ensemble: " + text
}

func (e ensembleError) Unwrap() error { return e.err }
