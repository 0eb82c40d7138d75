package localcluster

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// This file has what a cluster does so that it can start again on its data directory.
//
// Each broker has a directory mq-ID in brokerRoot, and each ZooKeeper server a directory zk-ID in serverRoot.
// c.ensemble is the ensemble if it runs in this process. Either the cluster has started it (ownsEnsemble), or the
// program has, and may share it with other clients. A broker's registration is its ephemeral znode.

// saveMembers records which directories belong to the cluster, so that a later repair can tell which are missing. It
// does so only if the ensemble is in the cluster's DataDir too.
func (c *Cluster) saveMembers() {
	root := c.owner().Root // DataDir if the cluster has its own ensemble and is on a real disk, and otherwise empty
	if root == "" || root != c.brokerRoot {
		return
	}
	var names []string
	for _, id := range c.IDs() {
		names = append(names, datadir.BrokerName(id))
	}
	for _, id := range c.ensemble.IDs() {
		names = append(names, datadir.ServerName(int32(id)))
	}
	_ = clusterdir.SaveList(vfs.OS, c.cfg.DataDir, names) // a full disk must not fail the start
}

// checkOpenDir examines the cluster's directory if it is "open", that is, if every user of the machine may write to it.
func (c *Cluster) checkOpenDir() error {
	if err := opendir.Check(c.cfg.FS, c.cfg.DataDir, clusterdir.IsOwnName); err != nil {
		return fmt.Errorf("mq: %w", err)
	}
	externalEnsemble := c.cfg.Ensemble != nil || len(c.cfg.Zookeeper.Servers) > 0
	if externalEnsemble { // an ensemble that the cluster starts logs this warning itself
		opendir.Warn(c.cfg.FS, c.cfg.DataDir, loglimit.OrDefault(c.cfg.Logger))
	}
	return nil
}

// warnOfOtherBrokers logs the directories of brokers beyond those that the cluster starts. They are no error, since
// those brokers may have been drained, or may follow by AddBroker.
func (c *Cluster) warnOfOtherBrokers() {
	if c.brokerRoot == "" {
		return
	}
	log := loglimit.OrDefault(c.cfg.Logger)
	clusterdir.WarnOfTwoClusters(c.cfg.FS, c.cfg.DataDir, c.brokerRoot, log)

	names, _ := cmp.Or(c.cfg.FS, vfs.OS).ReadDir(c.brokerRoot) // the start reports a directory that cannot be read
	names = slices.DeleteFunc(names, func(name string) bool {
		id, _ := clusterdir.Broker.ID(name)
		ofOtherBroker := int(id) > c.cfg.Brokers && name == datadir.BrokerName(id)
		return !ofOtherBroker
	})
	if len(names) > 0 {
		log.Warn("the directory has the data of more brokers than are started, and their replicas stay offline",
			"brokers", c.cfg.Brokers, "directories", strings.Join(names, ", "), "cure", "raise ClusterConfig.Brokers")
	}
}

// resumeEnsemble prepares an ensemble in this process for brokers that have run before, while none of them runs. It
// finds the chroot of a restored cluster, and deletes the brokers' old registrations. If the directories are a copy,
// those registrations name the original's brokers, which the copy must not dial.
//
// It ignores errors: a starting broker then waits for its former session to expire, or reports the error itself.
func (c *Cluster) resumeEnsemble(ctx context.Context) {
	if c.ensemble == nil || c.cfg.DataDir == "" {
		return
	}
	if used, _ := logdir.Used(cmp.Or(c.cfg.FS, vfs.OS), datadir.BrokerDir(c.brokerRoot, 1)); !used { // broker 1 has never run
		return
	}
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	z, err := zk.Connect(ctx, c.ensembleClient())
	if err != nil {
		return
	}
	defer z.Close()
	if c.chroot == "" {
		c.chroot, _ = zksession.RestoredChroot(ctx, z)
	}
	// A shared ensemble is left alone if it has a client besides z. That client may be a live broker of the original
	// cluster, whose registration must stay.
	if !c.ownsEnsemble && c.ensembleConnections() > 1 {
		return
	}
	for _, id := range c.IDs() {
		zksession.DropRegistration(ctx, z, c.chroot, id, func(st zk.Stat) bool { return c.ownsEnsemble || c.leftBehind(ctx, z, id, st) })
	}
}

// ensembleConnections counts the clients' connections to the ensemble in this process.
func (c *Cluster) ensembleConnections() (n int) {
	for _, id := range c.ensemble.IDs() {
		if s := c.ensemble.Server(id); s != nil {
			n += s.Stats().Connections
		}
	}
	return n
}

// leftBehind reports whether a former process of this cluster has left a registration in a shared ensemble. Such a
// registration predates the ensemble's last start or election, and names an idle directory of this cluster.
func (c *Cluster) leftBehind(ctx context.Context, z *zk.Client, id int32, registration zk.Stat) bool {
	// The incarnation znode lists the data directories of the broker's last run.
	data, _, err := z.Get(ctx, c.chroot+zklayout.IncarnationPath(id))
	if err != nil || registration.Czxid>>32 == z.LastZxid()>>32 { // the upper half of a zxid is the leader's epoch
		return false
	}
	former, err := zklayout.DecodeIncarnation(data)
	return err == nil && logdir.IdleAmong(cmp.Or(c.cfg.FS, vfs.OS), datadir.BrokerDir(c.brokerRoot, id), former.Directories)
}

// ensembleError is an error of the own ensemble's start. Its advice names the cluster's whole directory in place of the
// server's, because only a repair of both can tell which topics the damage costs.
type ensembleError struct {
	err              error
	root, serverRoot string
}

func (e ensembleError) Error() string {
	const command = "vivarium repair "
	serverDir := filepath.Join(e.serverRoot, datadir.ServerName(1))
	text := strings.Replace(e.err.Error(), command+escape.ShellWord(serverDir)+" ", command+escape.ShellWord(e.root)+" ", 1)
	return "mq: the cluster's ensemble: " + text
}

func (e ensembleError) Unwrap() error { return e.err }
