package broker

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// This file has the layout that clusters and nodes share: a directory with zk-ID and mq-ID in it.

// BrokerDir returns the directory of a node's broker below dir.
func BrokerDir(dir string, id int32) string { return filepath.Join(dir, hostName(id)) }

func serverName(id int32) string { return fmt.Sprint("zk-", id) }

// dataRoots returns the directories that hold zk-ID and mq-ID. That is dir, except where an earlier release of
// "vivarium up" has put them into its subdirectories zk and mq. disk may be nil.
func dataRoots(disk vfs.FS, dir string) (servers, brokers string) {
	has := func(names ...string) bool {
		_, err := cmp.Or(disk, vfs.OS).ReadDir(filepath.Join(dir, filepath.Join(names...)))
		return err == nil // the start reports a directory that cannot be read
	}
	hasSplitLayout := dir != "" && has("zk") && has("mq", hostName(1))
	if hasSplitLayout && !has(hostName(1)) {
		return filepath.Join(dir, "zk"), filepath.Join(dir, "mq")
	}
	return dir, dir
}

// warnOfOtherBrokers logs the directories of brokers beyond those that the cluster starts. They are no error, since
// those brokers may have been drained, or may follow by AddBroker.
func (c *Cluster) warnOfOtherBrokers() {
	if c.brokerRoot == "" {
		return
	}
	names, _ := cmp.Or(c.cfg.FS, vfs.OS).ReadDir(c.brokerRoot) // the start reports a directory that cannot be read
	names = slices.DeleteFunc(names, func(name string) bool {
		id, _ := strconv.Atoi(strings.TrimPrefix(name, "mq-"))
		return id <= c.cfg.Brokers || name != hostName(int32(id))
	})
	if len(names) > 0 {
		cmp.Or(c.cfg.Logger, slog.Default()).Warn("the data is of more brokers than are started, and their replicas stay offline: raise ClusterConfig.Brokers",
			"brokers", c.cfg.Brokers, "directories", strings.Join(names, ", "))
	}
}

// dataPattern matches what nodes, clusters and brokers keep in their directories.
var dataPattern = lazy.Regexp{Expr: `^((zk|mq)(-\d+)?|broker\.json)$`}

// fresh reports whether the node's broker has never run on its directory. Another node's data there is an error: this
// node would start empty beside it.
func (c *NodeConfig) fresh() (bool, error) {
	used, err := logdir.Used(c.FS, c.Broker.DataDir)
	if err != nil {
		return false, err
	}
	servers, brokers := dataRoots(c.FS, c.DataDir)
	own := []string{servers, brokers, c.Server.DataDir, c.Broker.DataDir}
	for _, dir := range slices.Compact([]string{c.DataDir, brokers, servers}) {
		names, err := c.FS.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, err
		}
		for _, name := range names {
			unitesServers := c.ID == 1 && used && dir == servers
			switch path := filepath.Join(dir, name); {
			case configkeys.IsApacheData(name):
				return false, fmt.Errorf("%s is the data of an Apache Kafka (KRaft or ZooKeeper mode), which a node cannot read: name an empty directory, and move the topics with vivarium copy", path)
			case unitesServers && strings.HasPrefix(name, "zk-"): // see uniteServers
			case dataPattern.Get().MatchString(name) && !slices.Contains(own, path):
				return false, fmt.Errorf("%s is not the data of node %d: each node needs a directory of its own, and only a cluster of one broker becomes a node", path, c.ID)
			}
		}
	}
	return !used, nil
}

// The names of the directory that uniteServers makes, while it is written and when it is complete.
const unitingName, unitedName = "uniting", "united"

// uniteServers turns the ensemble of a cluster with one broker into the single server of node 1. None of its servers
// need hold all that was acknowledged, so the ensemble runs once more and its leader's state is kept. The former
// directories stay as former-zk-ID. After a crash the next call continues.
func (c *NodeConfig) uniteServers(ctx context.Context) error {
	root := filepath.Dir(c.Server.DataDir)
	names, _ := c.FS.ReadDir(root) // fresh has read it
	names = slices.DeleteFunc(names, func(name string) bool {
		return name != unitedName && !(strings.HasPrefix(name, "zk-") && dataPattern.Get().MatchString(name))
	})
	if !slices.Contains(names, unitedName) {
		if len(names) < 2 {
			return nil
		}
		if err := c.snapshotServers(ctx, root, len(names)); err != nil {
			return fmt.Errorf("making one server of the %d in %s: %w", len(names), root, err)
		}
	}
	for _, name := range names {
		if name != unitedName {
			if err := c.FS.Rename(filepath.Join(root, name), filepath.Join(root, "former-"+name)); err != nil {
				return err
			}
		}
	}
	if err := vfs.SyncDir(c.FS, root); err != nil {
		return err
	}
	c.Logger.Info("the cluster's ZooKeeper servers have become this node's server: their directories former-zk-* may be deleted", "directory", root)
	return vfs.Rename(c.FS, filepath.Join(root, unitedName), c.Server.DataDir)
}

// snapshotServers runs the ensemble in root, and makes the directory unitedName of its state.
func (c *NodeConfig) snapshotServers(ctx context.Context, root string, servers int) error {
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: servers, DataDir: root, FS: c.FS})
	if err != nil {
		return err
	}
	var state bytes.Buffer
	_, err = ensemble.Server(cmp.Or(ensemble.Leader(), 1)).WriteSnapshot(ctx, &state)
	if err = errors.Join(err, ensemble.Shutdown(ctx)); err != nil {
		return err
	}
	next := filepath.Join(root, unitingName)
	if err := packfs.RemoveAll(c.FS, next); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := zk.Restore(zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "localhost:0"}}, DataDir: next, FS: c.FS}, &state); err != nil {
		return err
	}
	return vfs.Rename(c.FS, next, filepath.Join(root, unitedName))
}

// checkNestedDir refuses a directory in a nested configuration that is neither the outer one nor what follows from it.
func checkNestedDir(field, nested string, allowed ...string) error {
	absolute := func(dir string) string {
		full, _ := filepath.Abs(dir) // empty without a working directory
		return cmp.Or(full, filepath.Clean(dir))
	}
	if nested == "" || slices.ContainsFunc(allowed, func(dir string) bool { return absolute(dir) == absolute(nested) }) {
		return nil
	}
	return fmt.Errorf("%s is %q, but the data is in %q: set only the outer DataDir", field, nested, allowed[0])
}

// overwritten collects the fields of a nested configuration that have no effect.
type overwritten []string

func (o *overwritten) note(field string, set bool) {
	if set {
		*o = append(*o, field)
	}
}

// warn logs the fields to the first logger that there is.
func (o overwritten) warn(outer string, loggers ...*slog.Logger) {
	if log := cmp.Or(loggers...); log != nil && len(o) > 0 {
		log.Warn("these fields have no effect, since "+outer+" decides them", "fields", strings.Join(o, ", "))
	}
}

// differs reports whether a nested field is set, and to something other than the outer one.
func differs[T comparable](nested, outer T) bool {
	v := reflect.ValueOf(nested)
	return v.IsValid() && !v.IsZero() && (!v.Comparable() || nested != outer)
}

// takeNested uses or refuses the directory in Broker, and warns of its other fields that the cluster sets.
func (c *ClusterConfig) takeNested() error {
	b := &c.Broker
	if c.DataDir == "" && b.DataDir != "" {
		c.DataDir, c.FS = b.DataDir, cmp.Or(c.FS, b.FS)
	}
	var o overwritten
	o.note("Broker.BrokerID", b.BrokerID > 0)
	o.note("Broker.FS", differs(b.FS, c.FS) || (b.FS != nil && c.DataDir == ""))
	o.note("Broker.Network", differs(b.Network, c.Network))
	o.note("Broker.Zookeeper", !reflect.ValueOf(b.Zookeeper).IsZero())
	o.note("Broker.Seed", differs(b.Seed, c.Seed))
	o.note("Broker.Logger", differs(b.Logger, c.Logger) && reflect.ValueOf(b.File).IsZero())
	o.note("Broker.Listeners", c.Listen == nil && slices.ContainsFunc(b.Listeners, func(l brokercfg.Listener) bool {
		return l.Address+l.Advertised != "" || l.Network != nil || l.TLS != nil || l.SASL != nil
	}))
	o.warn("ClusterConfig", c.Logger, b.Logger)
	switch {
	case c.MemoryBytesMax < 0:
		return fmt.Errorf("MemoryBytesMax is negative: %d", c.MemoryBytesMax)
	case c.MemoryBytesMax > 0 && c.DataDir != "":
		return fmt.Errorf("MemoryBytesMax is for a cluster in memory, and this one is in %q", c.DataDir)
	}
	return checkNestedDir("Broker.DataDir", b.DataDir, c.DataDir, BrokerDir(c.DataDir, 1))
}

// takeNested uses or refuses the directories in Broker and Server, and warns of their other fields that the node sets.
// It leaves the node with a DataDir and an FS.
func (c *NodeConfig) takeNested() error {
	b, s, byHosts := &c.Broker, &c.Server, len(c.Voters) == 0
	if dir := cmp.Or(b.DataDir, s.DataDir); c.DataDir == "" && c.FS == nil && dir != "" {
		c.DataDir, c.FS, b.DataDir = dir, cmp.Or(b.FS, s.FS), ""
	}

	var o overwritten
	o.note("Broker.BrokerID", b.BrokerID > 0 && b.BrokerID != c.ID)
	o.note("Broker.FS", differs(b.FS, c.FS))
	o.note("Broker.Network", differs(b.Network, c.Network))
	o.note("Broker.Logger", differs(b.Logger, c.Logger) && reflect.ValueOf(b.File).IsZero())
	o.note("Broker.AllowInsecureNonLoopback", b.AllowInsecureNonLoopback && !c.AllowInsecure)
	o.note("Broker.Zookeeper.Servers", len(b.Zookeeper.Servers) > 0)
	o.note("Broker.Zookeeper.Network", b.Zookeeper.Network != nil)
	o.note("Broker.Zookeeper.TLS", b.Zookeeper.TLS != nil)
	if byHosts && len(b.Listeners) > 0 && reflect.ValueOf(b.File).IsZero() { // a file has its own warning
		l := &b.Listeners[0]
		o.note("the addresses of Broker.Listeners[0]", l.Address+l.Advertised != "" || l.Network != nil)
	}

	o.note("Server.ID", differs(s.ID, configkeys.ServerID(c.ID)))
	o.note("Server.Servers", len(s.Servers) > 0)
	o.note("Server.Peers", differs(s.Peers, zk.Network(c.Network)))
	o.note("Server.PeerListen", byHosts && s.PeerListen != "")
	o.note("Server.Standalone", s.Standalone)
	o.note("Server.AllowInsecure", s.AllowInsecure && !c.AllowInsecure)
	o.note("Server.FS", differs(s.FS, c.FS))
	o.note("Server.Logger", differs(s.Logger, c.Logger))
	o.warn("NodeConfig", c.Logger, b.Logger, s.Logger)

	if c.FS == nil && c.DataDir == "" {
		c.FS = vfs.NewMem()
	}
	c.FS, c.DataDir = cmp.Or(c.FS, vfs.OS), cmp.Or(c.DataDir, "node")
	servers, brokers := dataRoots(c.FS, c.DataDir)
	serverDir, brokerDir := filepath.Join(servers, serverName(c.ID)), BrokerDir(brokers, c.ID)
	err := checkNestedDir("Server.DataDir", s.DataDir, c.DataDir, serverDir)
	if byHosts || b.DataDir == "" {
		err = errors.Join(err, checkNestedDir("Broker.DataDir", b.DataDir, c.DataDir, brokerDir))
		b.DataDir = brokerDir
	}
	s.DataDir, s.FS, b.FS = serverDir, c.FS, c.FS
	return err
}

// Token returns the token by which a client shows that it ends with the cluster.
func (c *Cluster) Token() string { return c.token }

// owner is what the cluster adds to each broker.
func (c *Cluster) owner() brokercfg.Owner {
	o := brokercfg.Owner{
		Token: c.token, Cluster: true,
		OwnNetwork: c.cfg.Network == nil && c.cfg.Ensemble == nil && c.cfg.Listen == nil,
	}
	if c.owned && cmp.Or(c.cfg.FS, vfs.OS) == vfs.OS {
		o.Root = c.cfg.DataDir
	}
	if c.cfg.MemoryBytesMax > 0 {
		o.MemoryFull = c.memoryFull
	}
	return o
}

// memoryFull says why a batch does not fit into MemoryBytesMax, if each broker should get a copy. The reserves take
// space on the disks, but no memory.
func (c *Cluster) memoryFull(batchBytes int) string {
	reserves := logdir.ReserveBytes * int64(1+len(c.cfg.Broker.ExtraDataDirs))
	c.mu.Lock()
	defer c.mu.Unlock()
	used := int64(0)
	for _, m := range c.mu.brokers {
		used += max(m.disk.Used()-reserves, 0)
	}
	if used+int64(batchBytes*len(c.mu.brokers)) <= c.cfg.MemoryBytesMax {
		return ""
	}
	return fmt.Sprintf("the cluster's memory is full: its logs take %d bytes, and MemoryBytesMax is %d; delete records or shorten their retention", used, c.cfg.MemoryBytesMax)
}
