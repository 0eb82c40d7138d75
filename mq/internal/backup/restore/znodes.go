package restore

import (
	"crypto/sha256"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A restored cluster is a new cluster, which may have another number of brokers. So the restore rewrites the znodes:
//
//  1. newRewriter derives the ids of the cluster and its directories from the backup and the plan.
//  2. rewrite drops the old brokers' znodes, assigns the partitions to the new brokers, and leaves them leaderless.
//  3. addMissing adds the znodes that the backup lacks.

// The original cluster has continued after its backup, and clients may remember leader epochs and producer ids from
// that time. The restored cluster therefore skips this many of each.
const (
	leaderEpochsSkipped = 10_000
	producerIDsSkipped  = 1_000_000_000
)

// systemPath is ZooKeeper's own znode, and the parent of zklayout.ChrootPath.
const systemPath = "/zookeeper"

// rewriter turns the znodes of a backup into those of the new cluster.
type rewriter struct {
	header         backupfile.Header
	catalog        *Catalog
	cluster        string
	keepExpired    bool                 // turn off retention by age, except in internal topics
	directories    []zklayout.ID        // the id of each broker's data directory; broker 1 is at index 0
	replicas       map[string][][]int32 // by topic and partition
	placed         int                  // partitions assigned so far; rotates the first replica over the brokers
	hasProducerIDs bool                 // the backup has a block of producer ids
	hasSystem      bool                 // the backup has systemPath
	clusterIDZnode backupfile.Znode     // without its data; the template for the znodes of addMissing
}

func newRewriter(h backupfile.Header, c *Catalog, plan *Plan) *rewriter {
	identity := fmt.Appendf(nil, "%q %d %q", h.ID, plan.Brokers, plan.Name)
	if plan.KeepExpired { // nodes whose znodes differ must not form one cluster
		identity = append(identity, " keep"...)
	}
	rng := rand.New(rand.NewChaCha8(sha256.Sum256(identity)))
	w := &rewriter{header: h, catalog: c, cluster: zklayout.NewID(rng).String(), replicas: map[string][][]int32{}}
	w.keepExpired = plan.KeepExpired
	for range plan.Brokers {
		w.directories = append(w.directories, zklayout.NewID(rng))
	}
	return w
}

// ofOldBrokers reports whether a znode is about the original's brokers or nodes, and means nothing to the new ones.
func ofOldBrokers(path string) bool {
	below := func(parent string) bool { return strings.HasPrefix(path, parent+"/") }
	return path == zklayout.NodesPath || path == "/admin/reassign_partitions" || slices.ContainsFunc([]string{
		zklayout.NodesPath, zklayout.IncarnationsPath, zklayout.SuspicionsPath, zklayout.ReportsPath, zklayout.TombstonesPath,
		zklayout.DrainsPath,
	}, below)
}

// rewrite calls emit with the znodes, if any, that replace z in the new cluster. z must be in the catalog already.
func (w *rewriter) rewrite(z *backupfile.Znode, emit func(*backupfile.Znode) error) (err error) {
	path := w.catalog.relative(z.Path)
	ref := zklayout.ParsePath(path)
	switch t := w.catalog.Topics[ref.Topic]; {
	case ofOldBrokers(path):
		return nil
	case z.Path == zklayout.ChrootPath && w.catalog.isClusterBackup: // addMissing writes ChrootPath anew
		return nil
	case path == zklayout.IncarnationsPath:
		return w.register(z, emit)
	case z.Path == systemPath:
		w.hasSystem = true
	case ref.Kind == zklayout.KindClusterID:
		w.clusterIDZnode = *z
		w.clusterIDZnode.Data = nil
		w.clusterIDZnode.ACL = slices.Clone(z.ACL)
		z.Data = zklayout.EncodeClusterID(w.cluster)
	case ref.Kind == zklayout.KindProducerID:
		w.hasProducerIDs = true
		z.Data, err = skipProducerIDs(z.Data)
	case ref.Kind == zklayout.KindGroupConfig:
		z.Data = w.moveQueueDeclaration(z.Data)
	case ref.Kind == zklayout.KindTopicConfig && w.keepExpired && !topicname.Internal(ref.Topic):
		if config, err := zklayout.DecodeConfig(z.Data); err == nil {
			config["retention.ms"] = "-1"
			z.Data = zklayout.EncodeConfig(config)
		}
	case ref.Kind == zklayout.KindTopic && t != nil:
		w.replicas[ref.Topic] = w.place(ref.Topic, t)
		z.Data = zklayout.EncodeTopic(zklayout.Topic{ID: t.ID, Replicas: w.replicas[ref.Topic]})
	case ref.Kind == zklayout.KindState && t != nil && int(ref.Partition) < len(t.Replicas):
		z.Data, err = offlineState(t.States[ref.Partition], w.replicas[ref.Topic][ref.Partition])
	}

	if err != nil {
		return backupfile.Damaged("znode %.300q: %v", z.Path, err)
	}
	return emit(z)
}

// moveQueueDeclaration returns a group's configuration with the new cluster's id in its queue's declaration, if it has
// one. A declaration counts only in the cluster that it names.
func (w *rewriter) moveQueueDeclaration(data []byte) []byte {
	config, err := zklayout.DecodeConfig(data)
	if err != nil {
		return data
	}
	moved := share.MoveRegistry(config, w.catalog.Info.Cluster, w.cluster)
	if !moved {
		return data
	}
	return zklayout.EncodeConfig(config)
}

// register emits the parent of the incarnation znodes, in which brokers register their data directories, and a child
// for each new broker. A broker trusts only the logs in a registered directory.
func (w *rewriter) register(parent *backupfile.Znode, emit func(*backupfile.Znode) error) error {
	parent.Creates += int32(len(w.directories)) // the count of children ever created
	if err := emit(parent); err != nil {
		return err
	}
	for i := range w.directories {
		z := *parent
		z.Path = w.header.Chroot + zklayout.IncarnationPath(int32(i+1))
		z.Version = 0
		z.Creates = 0
		z.Data = zklayout.EncodeIncarnation(zklayout.Incarnation{Directories: []zklayout.Directory{{ID: w.directories[i]}}})
		if err := emit(&z); err != nil {
			return err
		}
	}
	return nil
}

// addMissing emits the znode that names the chroot, and a block of producer ids if the original had given out none at
// the time of the backup.
func (w *rewriter) addMissing(emit func(*backupfile.Znode) error) error {
	if !w.catalog.isClusterBackup { // the backup is of a ZooKeeper ensemble alone
		return nil
	}
	if w.header.Chroot != "" {
		if !w.hasSystem { // the backup lacks it if the brokers could not read it or the root
			if err := emit(&backupfile.Znode{Path: systemPath}); err != nil {
				return err
			}
		}
		z := w.clusterIDZnode // the new znodes inherit its ACL
		z.Path = zklayout.ChrootPath
		z.Data = []byte(w.header.Chroot)
		if err := emit(&z); err != nil {
			return err
		}
	}
	if w.hasProducerIDs {
		return nil
	}
	z := w.clusterIDZnode
	z.Path = w.header.Chroot + zklayout.ProducerIDPath
	z.Data = zklayout.EncodeProducerIDBlock(zklayout.ProducerIDBlock{End: producerIDsSkipped - 1})
	return emit(&z)
}

func skipProducerIDs(data []byte) ([]byte, error) {
	block, err := zklayout.DecodeProducerIDBlock(data)
	if err != nil {
		return nil, err
	}
	if block.End > share.FirstProducerID-2*producerIDsSkipped { // the ids from FirstProducerID on are not for clients
		return nil, fmt.Errorf("no producer ids are left above %d", block.End)
	}
	block.Start += producerIDsSkipped
	block.End += producerIDsSkipped
	return zklayout.EncodeProducerIDBlock(block), nil
}

// place assigns a topic's partitions to the brokers. A partition keeps its number of replicas as far as there are
// brokers. A partition that was on every broker, or is internal, gets at least the default number, as it does when a
// cluster grows.
func (w *rewriter) place(name string, t *Topic) [][]int32 {
	brokers := len(w.directories)
	all := make([][]int32, len(t.Replicas))
	for i, old := range t.Replicas {
		factor := max(len(old)-len(t.Adding[int32(i)]), 1) // without the replicas that a reassignment was adding
		if factor >= w.header.Brokers || topicname.Internal(name) {
			factor = max(factor, brokercfg.DefaultReplicas)
		}
		for n := range min(factor, brokers) {
			all[i] = append(all[i], int32((w.placed+n)%brokers+1))
		}
		w.placed++
	}
	return all
}

// offlineState returns the state of a partition that waits for its first election, with all replicas in sync.
func offlineState(old zklayout.PartitionState, replicas []int32) ([]byte, error) {
	if old.LeaderEpoch < 0 || old.LeaderEpoch > math.MaxInt32-2*leaderEpochsSkipped {
		return nil, fmt.Errorf("no leader epochs are left above %d", old.LeaderEpoch)
	}
	return zklayout.EncodeState(zklayout.PartitionState{
		ControllerEpoch: old.ControllerEpoch, Leader: zklayout.NoLeader, LeaderEpoch: old.LeaderEpoch + leaderEpochsSkipped,
		ISR: replicas, LeaderIncarnation: zklayout.NoIncarnation,
	}), nil
}
