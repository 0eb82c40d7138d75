package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is a ZooKeeper server and a broker in one process. Its DataDir holds zk-ID and mq-ID for them.
//
// The directory must hold no other node's data (isFresh), with one exception. An mq.Cluster of one broker leaves, say,
// mq-1, zk-1, zk-2 and zk-3. Node 1 may take that over, and makes one server of the three (mergeServers).

// isData reports whether nodes, clusters or brokers keep data under a name in their directories.
func isData(name string) bool {
	return clusterdir.IsMember(name) || slices.Contains([]string{string(clusterdir.Broker), string(clusterdir.Server), "broker.json"}, name)
}

// isFresh reports whether the node's broker has never run on its directory. Another node's data there is an error: this
// node would start empty beside it. So are znodes that the node would hide from their program.
func (c *Config) isFresh() (bool, error) {
	used, err := logdir.Used(c.FS, c.Broker.DataDir)
	if err != nil {
		return false, err
	}
	serversRoot, brokersRoot := clusterdir.Roots(c.FS, c.DataDir)
	own := []string{serversRoot, brokersRoot, c.Server.DataDir, c.Broker.DataDir}
	for _, dir := range slices.Compact([]string{c.DataDir, brokersRoot, serversRoot}) {
		names, err := c.FS.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, err
		}
		for _, name := range names {
			path := filepath.Join(dir, name)
			isForeign := isData(name) && !slices.Contains(own, path)
			willBeMerged := c.ID == 1 && used && dir == serversRoot && clusterdir.Server.Matches(name) // node 1 takes over a former Cluster's servers
			switch {
			case configkeys.IsApacheData(name):
				return false, fmt.Errorf("%s is the data of an Apache Kafka (KRaft or ZooKeeper mode), which a node cannot read: name an empty directory, and move the topics with vivarium copy", path)
			case isForeign && !willBeMerged:
				return false, fmt.Errorf("%s is not the data of node %d: each node needs a directory of its own, and only a cluster of one broker becomes a node", path, c.ID)
			}
		}
	}
	if used {
		return false, nil
	}
	return true, datadir.RefuseHiddenZnodes(c.FS, c.DataDir)
}

// mergeServers lets node 1 take over the directory of a Cluster with one broker and several ZooKeeper servers. Any
// single server may lack acknowledged writes, so the ensemble runs once more and its leader's state is kept.
//
// That state goes to clusterdir.MergedDir, the servers' directories are renamed to former-zk-ID, and MergedDir then
// becomes the directory of the node's server. After a crash, MergedDir tells the next call to continue with the
// renaming.
func (c *Config) mergeServers(ctx context.Context) error {
	root := filepath.Dir(c.Server.DataDir)
	names, _ := c.FS.ReadDir(root) // isFresh has reported any error
	hasMergedState := slices.Contains(names, clusterdir.MergedDir)
	servers := slices.DeleteFunc(names, func(name string) bool { return !clusterdir.Server.Matches(name) })
	if !hasMergedState {
		if len(servers) < 2 {
			return nil
		}
		if err := c.snapshotServers(ctx, root, len(servers)); err != nil {
			return fmt.Errorf("making one server of the %d in %s: %w", len(servers), root, err)
		}
	}

	for _, name := range servers {
		if err := c.FS.Rename(filepath.Join(root, name), filepath.Join(root, "former-"+name)); err != nil {
			return err
		}
	}
	if err := vfs.SyncDir(c.FS, root); err != nil {
		return err
	}
	c.Logger.Info("the cluster's ZooKeeper servers have become this node's server: their directories former-zk-* may be deleted", "directory", root)
	return c.renameDir(filepath.Join(root, clusterdir.MergedDir), c.Server.DataDir)
}

// renameDir renames a directory. Where directories cannot be synced, the next new file makes that durable.
func (c *Config) renameDir(from, to string) error {
	if err := c.FS.Rename(from, to); err != nil {
		return err
	}
	return vfs.SyncDir(c.FS, filepath.Dir(to))
}

// snapshotServers runs the ensemble in root, and makes the directory clusterdir.MergedDir of its state.
func (c *Config) snapshotServers(ctx context.Context, root string, servers int) error {
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: servers, DataDir: root, FS: c.FS})
	if err != nil {
		return err
	}
	var state bytes.Buffer
	_, err = ensemble.Server(cmp.Or(ensemble.Leader(), 1)).WriteSnapshot(ctx, &state) // Leader is 0 if there is none
	if err = errors.Join(err, ensemble.Shutdown(ctx)); err != nil {
		return err
	}
	// The directory is built under a temporary name, so that MergedDir is complete if it exists.
	next := filepath.Join(root, clusterdir.MergingDir)
	if err := sweep.Dir(c.FS, next, clusterdir.IsSeedFile); err != nil { // what an interrupted merge has left
		return err
	}
	if _, err := zk.Restore(zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "localhost:0"}}, DataDir: next, FS: c.FS}, &state); err != nil {
		return err
	}
	return c.renameDir(next, filepath.Join(root, clusterdir.MergedDir))
}

// inOneDir reports whether the node's server and broker keep their files directly below its DataDir.
func (c *Config) inOneDir() bool {
	return c.Server.DataLogDir == "" && c.Broker.DataDir == datadir.BrokerDir(c.DataDir, c.ID)
}

// saveMembers lists the node's two directories in a file, from which a later repair learns which ones should exist.
// servers is the size of the ensemble. Unless DataDir holds the whole cluster, the list is empty, and the file removed.
func (n *Node) saveMembers(servers int) {
	c := &n.cfg
	var names []string
	if servers == 1 && c.Broker.Owner.Root != "" { // Root is set if the node is inOneDir, on a real disk
		names = []string{datadir.BrokerName(c.ID), datadir.ServerName(c.ID)}
	}
	_ = clusterdir.SaveList(c.FS, c.DataDir, names) // a full disk must not fail the start
}
