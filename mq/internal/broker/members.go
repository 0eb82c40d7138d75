package broker

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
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

// saveMembers records a node's directories for a later repair, if the node is alone and has all its files in its
// DataDir. A node with peers records none, since its directory does not hold the whole cluster.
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

	mayBootstrap := alone || c.Server.Bootstrap
	c.Server.Bootstrap = renewed || (fresh && mayBootstrap)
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

// StoredSize returns the size of the cluster in dir, which is one broker and one server if dir holds none yet. It
// refuses a directory with only a part of a cluster, since new members would start empty beside that part.
func StoredSize(dir string) (clusterdir.Size, error) {
	members := logdir.Members(vfs.OS, dir)
	names := append(clusterdir.Names(dir), members...)
	size := clusterdir.SizeOf(names)
	hasFirst := slices.Contains(names, hostName(1)) || slices.Contains(names, serverName(1))
	looksAlone := size.Servers == 1 && len(members) == 0
	switch {
	case slices.ContainsFunc(names, configkeys.IsApacheData):
		return size, fmt.Errorf("%s is the data of an Apache Kafka: name an empty directory, and move the topics with vivarium copy", dir)
	case slices.Contains(names, "broker.json"):
		return size, fmt.Errorf("%s is the directory of one broker: name the directory that holds mq-1 and zk-1", dir)
	case size.Brokers > 0 && size.Servers == 0:
		return size, fmt.Errorf("%s has brokers but no directory zk-1: restore that, or give StartCluster the brokers' ensemble", dir)
	case size.Servers > 0 && !hasFirst, looksAlone && hasOtherVoters(dir):
		return size, fmt.Errorf("%s belongs to one node of several: start the nodes, and open kafka://HOST:PORT", dir)
	}
	return clusterdir.Size{Brokers: max(size.Brokers, 1), Servers: max(size.Servers, 1)}, nil
}

// hasOtherVoters reports whether the files of server 1 in dir say that its ensemble has further voters. It reads the
// server's whole log, and changes nothing. The start reports files that cannot be read.
func hasOtherVoters(dir string) bool {
	serverRoot, _ := dataRoots(vfs.OS, dir)
	found, _ := zk.RepairDataDir(filepath.Join(serverRoot, serverName(1)), "", false)
	return found.Voters > 1
}
