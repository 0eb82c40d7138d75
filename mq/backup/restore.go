package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq/internal/backup/restore"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// ErrDamaged is wrapped by the error about a stream that is damaged, truncated, or not a backup that this release
// knows.
var ErrDamaged = errDamaged

var errDamaged = backupfile.ErrDamaged // a name here keeps the internal package out of go doc

// Info describes a backup.
type Info struct {
	Cluster string    // the id of the original cluster
	Time    time.Time // of the cut
	// Chroot is where the brokers' znodes are. It is usually empty. Restored nodes and clusters find it by themselves;
	// a broker of mq.StartBroker needs it in Config.Zookeeper.
	Chroot string
	// Warning says what the backup lacks, and is usually empty. Brokers without a ZooKeeper server in their process may
	// be unable to read some znodes, such as those outside the chroot.
	Warning string
	// The counts include the brokers' own znodes and the internal topics.
	Znodes, Topics, Partitions int
	// Offsets is the sum of the distances from each log's start to its end. It includes records that compaction has
	// removed.
	Offsets int64
	// BatchBytes is the size of all record batches, and StreamBytes that of the backup.
	BatchBytes, StreamBytes int64
}

// Verify reads a backup to the end of r without restoring it, and refuses what Restore would: it checks all checksums,
// those of the record batches too, that every partition is complete, and that the znodes are a tree. It also accepts
// the backup of an ensemble, as zk.Restore does. Its memory grows with the number of partitions and znodes.
func Verify(ctx context.Context, r io.Reader) (Info, error) {
	info, err := restore.Verify(ctx, r, func(znodes []byte) error { return restoreServer(1, vfs.NewMem(), "zk-1", znodes) })
	if err != nil {
		return Info{}, fmt.Errorf("verify: %w", err)
	}
	return Info(info), nil
}

// RestoreConfig says where a restored cluster goes. Only DataDir has no default.
type RestoreConfig struct {
	// DataDir must be empty or absent. It gets the directories zk-ID and mq-ID of each node that is restored. That is
	// the DataDir of mq.StartCluster and, if it holds one node, of mq.StartNode.
	DataDir string
	// FS is the disk. Nil: the operating system's.
	FS vfs.FS
	// Nodes is how many nodes the new cluster has, whatever the original had. Their ids count from 1. 0: one node.
	Nodes int
	// Node is the one node to restore here. The other machines restore theirs from the same backup, with the same Nodes
	// and Name. 0: all nodes.
	Node int32
	// Name is any text that no other restore of this backup has used. The new cluster's identity is derived from it. It
	// is required if Node is one of several. Empty: a random one.
	Name string
	// KeepExpired sets retention.ms=-1 on all topics but the internal ones. All nodes need the same value. False: a
	// retention that is set on a topic or the brokers soon removes the records that have expired since the backup.
	KeepExpired bool
}

// nodesMax is the highest id of a ZooKeeper server.
const nodesMax = 254

// complete fills in the defaults, validates the configuration, and checks that DataDir is empty.
func (c *RestoreConfig) complete() error {
	c.FS = cmp.Or(c.FS, vfs.OS)
	c.Nodes = cmp.Or(c.Nodes, 1)
	c.DataDir = vfs.Abs(c.FS, c.DataDir)
	switch {
	case c.DataDir == "":
		return errors.New("DataDir is not set")
	case c.Nodes < 1 || c.Nodes > nodesMax:
		return fmt.Errorf("a cluster of %d nodes, want 1 to %d", c.Nodes, nodesMax)
	case c.Node < 0 || int(c.Node) > c.Nodes:
		return fmt.Errorf("node %d is not one of %d nodes (Nodes, --nodes)", c.Node, c.Nodes)
	case c.Node > 0 && c.Nodes > 1 && c.Name == "":
		return errors.New("nodes that are restored one by one need a name (Name, --name): the same on all of them, and a new one for each restore")
	}

	c.Name = cmp.Or(c.Name, rand.Text())
	names, err := c.FS.ReadDir(c.DataDir)
	for _, name := range names {
		if !litter.Is(name) { // files such as .DS_Store do not count
			return fmt.Errorf("%s is not empty: it has %s", escape.Brief(c.DataDir), escape.Brief(name))
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Restore reads a backup to the end of r, and writes the data directories of a new cluster, which it does not start. It
// holds the znodes in memory, as a server does.
//
// Replicas are assigned again. A partition keeps its replication factor, up to the number of nodes. A partition that
// was on every broker gets up to three replicas.
//
// If the stream is refused, DataDir is left empty. After any other failure, or a kill, no broker starts on what is
// left.
func Restore(ctx context.Context, r io.Reader, cfg RestoreConfig) (Info, error) {
	if err := cfg.complete(); err != nil {
		return Info{}, fmt.Errorf("restore: %w", escape.PathIn(err, cfg.DataDir))
	}
	plan := restore.Plan{Brokers: cfg.Nodes, Name: cfg.Name, KeepExpired: cfg.KeepExpired, Dirs: map[int32]restore.Dir{}}
	for id := int32(1); int(id) <= cfg.Nodes; id++ {
		if cfg.Node == 0 || cfg.Node == id {
			plan.Dirs[id] = restore.Dir{FS: cfg.FS, Path: filepath.Join(cfg.DataDir, clusterdir.Broker.Name(int64(id)))}
		}
	}

	plan.Ensemble = func(znodes []byte) error {
		for id := range plan.Dirs {
			if err := restoreServer(id, cfg.FS, filepath.Join(cfg.DataDir, clusterdir.Server.Name(int64(id))), znodes); err != nil {
				return err
			}
		}
		return nil
	}

	// If root runs the restore, the new files go to the owner of DataDir afterwards.
	restoreOwner := owner.Keep(cfg.FS, cfg.DataDir)
	info, err := restore.Run(ctx, r, plan)
	if err = errors.Join(err, restoreOwner()); err != nil {
		return Info{}, fmt.Errorf("restore: %w", escape.PathIn(err, cfg.DataDir))
	}
	return Info(info), nil
}

// restoreServer writes the directory of a ZooKeeper server.
func restoreServer(id int32, disk vfs.FS, dir string, znodes []byte) error {
	server := zk.Config{ID: int64(id), FS: disk, DataDir: dir}
	server.Servers = []zk.ServerSpec{{ID: server.ID, Peer: "localhost:2888"}} // for validation; no address is stored
	_, err := zk.Restore(server, bytes.NewReader(znodes))
	return err
}
