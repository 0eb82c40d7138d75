package broker

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// This file recognizes what has died with a broker's former process, so that a restart need not wait for its sessions:
// the members of groups that lived there and, in a Cluster, the other brokers.

// resumeEnsemble prepares an ensemble in this process for brokers that have run before, while none of them runs. It
// finds the chroot of a restored cluster, and deletes the registrations that the brokers have left. In a copy of the
// directories those name the original's brokers, which the copy must not dial. After an error a broker waits for its
// former session, or reports the error itself.
func (c *Cluster) resumeEnsemble(ctx context.Context) {
	if used, _ := logdir.Used(cmp.Or(c.cfg.FS, vfs.OS), BrokerDir(c.brokerRoot, 1)); c.ensemble == nil || c.cfg.DataDir == "" || !used {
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
		c.chroot, _ = restoredChroot(ctx, z)
	}
	if !c.owned && c.ensembleConnections() > 1 { // any but z may be the original of a copy
		return
	}
	for _, id := range c.IDs() {
		dropRegistration(ctx, z, c.chroot, id, func(st zk.Stat) bool { return c.owned || c.leftBehind(ctx, z, id, st) })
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
	data, _, err := z.Get(ctx, c.chroot+zklayout.IncarnationPath(id))
	if err != nil || registration.Czxid>>32 == z.LastZxid()>>32 {
		return false
	}
	former, err := zklayout.DecodeIncarnation(data)
	return err == nil && logdir.IdleAmong(cmp.Or(c.cfg.FS, vfs.OS), BrokerDir(c.brokerRoot, id), former.Directories)
}

// dropRegistration deletes a broker's registration if it is dead, and with it that session's claim to be the
// controller. z sees them below chroot. After an error the broker waits for that session.
func dropRegistration(ctx context.Context, z *zk.Client, chroot string, id int32, dead func(zk.Stat) bool) {
	own, controller := chroot+zklayout.BrokerPath(id), chroot+zklayout.ControllerPath
	found, err := z.MultiRead(ctx, zk.GetOp(own), zk.GetOp(controller))
	if err != nil || found[0].Err != nil || !dead(found[0].Stat) {
		return
	}
	ops := []zk.Op{zk.DeleteOp(own, zk.AnyVersion)}
	if c, err := zklayout.DecodeController(found[1].Data); err == nil && found[1].Stat.EphemeralOwner == found[0].Stat.EphemeralOwner {
		ops = append(ops, zk.CheckOp(chroot+zklayout.ControllerEpochPath, c.EpochVersion), zk.DeleteOp(controller, zk.AnyVersion))
	}
	_, _ = z.Multi(ctx, ops...)
}

// lifePrefix begins the names that this broker, and its predecessors on the same data, give to their processes.
func (b *parts) lifePrefix() string {
	if b.cfg.Owner.Cluster {
		return "cluster-"
	}
	return "broker" + strconv.Itoa(int(b.cfg.BrokerID)) + "-"
}

// lifeOf returns a name for the lifetime of a client in this process, and "" for any other client. Groups store the
// name before the member's host, so that hasEnded can recognize the member after a restart.
func (b *parts) lifeOf(token string, remote net.Addr) string {
	switch _, inMemory := remote.(memnet.Addr); {
	case token != "" && token == b.cfg.Owner.Token, inMemory && b.cfg.Owner.OwnNetwork:
		return b.lifePrefix() + b.cfg.Owner.Token
	case token == transport.ProcessToken, inMemory:
		return b.lifePrefix() + transport.ProcessToken
	}
	return ""
}

// hasEnded reports whether a member with this stored host has ended with a predecessor of this broker.
func (b *parts) hasEnded(host string) bool {
	name, _, _ := strings.Cut(host, "/")
	token, ours := strings.CutPrefix(name, b.lifePrefix())
	return ours && token != b.cfg.Owner.Token && token != transport.ProcessToken
}
