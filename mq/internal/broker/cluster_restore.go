package broker

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/backup/restore"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// prepare gives the cluster its ensemble, and its brokers, which do not run yet.
func (c *Cluster) prepare(ctx context.Context) (err error) {
	var restored map[int32]*vfs.Mem
	if c.cfg.Backup != nil {
		restored, err = c.restore(ctx)
	} else {
		c.warnOfOtherBrokers()
		err = c.join(ctx, nil)
	}
	for i := 0; i < c.cfg.Brokers && err == nil; i++ {
		if id := c.enrol(); restored[id] != nil {
			c.mu.brokers[id].disk = restored[id] // nobody else has the cluster yet
		}
	}
	return err
}

// restore is join for a cluster that starts from a backup. It returns the brokers' disks if they are in memory.
func (c *Cluster) restore(ctx context.Context) (map[int32]*vfs.Mem, error) {
	if c.cfg.Ensemble != nil || len(c.cfg.Zookeeper.Servers) > 0 {
		return nil, errors.New("mq: a cluster that starts from a Backup needs an ensemble of its own")
	}
	disks, dirs := map[int32]*vfs.Mem{}, map[int32]restore.Dir{}
	for id := int32(1); int(id) <= c.cfg.Brokers; id++ {
		m := &clusterBroker{id: id}
		if c.cfg.DataDir == "" {
			m.disk = vfs.NewMem()
		}
		cfg := c.config(m)
		disk, paths := cfg.Storage()
		disks[id], dirs[id] = m.disk, restore.Dir{FS: disk, Path: paths[0]}
	}
	info, err := restore.Run(ctx, c.cfg.Backup, restore.Plan{
		Brokers: c.cfg.Brokers, Name: rand.Text(), Dirs: dirs,
		Ensemble: func(znodes []byte) error { return c.join(ctx, bytes.NewReader(znodes)) },
	})
	if err != nil {
		return nil, fmt.Errorf("mq: restore: %w", err)
	}
	c.chroot = info.Chroot
	return disks, nil
}

// restoredChroot returns the chroot that a restore has noted in an ensemble, or "". It counts only while there is no
// cluster at the root, so that nobody can lead brokers away from theirs. z has no chroot.
func restoredChroot(ctx context.Context, z *zk.Client) (string, error) {
	found, err := z.MultiRead(ctx, zk.GetOp(zklayout.ChrootPath), zk.GetOp(zklayout.IncarnationsPath))
	if err != nil || found[0].Err != nil || !errors.Is(found[1].Err, zk.ErrNoNode) {
		return "", err
	}
	return string(found[0].Data), nil
}

// findChroot adopts the chroot of a restored cluster if the node has none configured. If it returns true, the caller
// must replace z by a client with that chroot. Only the node's start calls it.
func (n *Node) findChroot(ctx context.Context, z *zk.Client) (found bool, _ error) {
	b := &n.cfg.Broker
	if b.Zookeeper.Chroot != "" {
		return false, nil
	}
	chroot, err := restoredChroot(ctx, z)
	b.Zookeeper.Chroot = chroot
	if chroot != "" {
		b.Znodes.SetChroot(chroot)
	}
	return chroot != "", err
}
