package localcluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/backup/restore"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// prepare finds or starts the ensemble, and adds the brokers without starting them.
func (c *Cluster) prepare(ctx context.Context) (err error) {
	if err := c.checkOpenDir(); err != nil {
		return err
	}

	var restored map[int32]*vfs.Mem
	if c.cfg.Backup != nil {
		restored, err = c.restore(ctx)
	} else {
		c.warnOfOtherBrokers()
		err = c.useEnsemble(ctx, nil)
	}
	if err != nil {
		return err
	}

	for range c.cfg.Brokers {
		id := c.AddStopped()
		if disk := restored[id]; disk != nil {
			c.ReplaceDisk(id, disk)
		}
	}
	return nil
}

// restore fills the brokers' directories from the configured backup, and starts an ensemble with the backup's znodes.
// It returns the brokers' disks if they are in memory.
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
		disks[id] = m.disk
		dirs[id] = restore.Dir{FS: disk, Path: paths[0]}
	}

	// The random Name gives each restored cluster an identity of its own.
	info, err := restore.Run(ctx, c.cfg.Backup, restore.Plan{
		Brokers: c.cfg.Brokers, Name: rand.Text(), Dirs: dirs,
		Ensemble: func(znodes []byte) error { return c.useEnsemble(ctx, bytes.NewReader(znodes)) },
	})
	if err != nil {
		return nil, fmt.Errorf("mq: restore: %w", err)
	}
	c.chroot = info.Chroot
	return disks, nil
}

// backUpEnsemble writes the znodes of an ensemble in this process. Brokers call it when they make a backup.
func (c *Cluster) backUpEnsemble(ctx context.Context, w io.Writer) error {
	leader := c.ensemble.Server(c.ensemble.Leader())
	if leader == nil {
		return errors.New("the ensemble has no leader")
	}
	return leader.WriteBackup(ctx, w)
}
