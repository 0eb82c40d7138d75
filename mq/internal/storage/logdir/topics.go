package logdir

import (
	"errors"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// listReplicas finds the replicas that have files here.
func (d *Dir) listReplicas() error {
	names, err := d.fs.ReadDir(d.name(topicsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	for _, name := range names {
		id, err := zklayout.ParseID(name)
		if err != nil {
			continue
		}
		keys, damaged, err := d.listTopic(id)
		if err != nil {
			d.unreadableTopics[id] = err
		}
		for _, key := range keys {
			d.foundAtOpen[key] = true
		}
		for _, key := range damaged {
			d.noteQuarantined(key, true)
		}
	}

	if err := d.assumeRelaxed(); err != nil {
		return err
	}
	return d.loadStages()
}

// listingError returns the error that may have kept a replica from being found here, or nil.
func (d *Dir) listingError(key Key) error {
	return errors.Join(d.pack.Err(), d.unreadableTopics[key.Topic])
}

// PartitionsOf lists the partitions of a topic that have files here, including quarantined files.
func (d *Dir) PartitionsOf(topic zklayout.ID) ([]Key, error) {
	keys, _, err := d.listTopic(topic)
	return keys, err
}

// listTopic returns the partitions of a topic that have files here, and those of them with quarantined files.
func (d *Dir) listTopic(topic zklayout.ID) (keys, damaged []Key, err error) {
	names, err := d.fs.ReadDir(d.name(topicsDir, topic.String()))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	for _, name := range names {
		number, quarantined := strings.CutSuffix(name, damagedSuffix)
		if i, err := strconv.ParseUint(number, 10, 31); err == nil {
			key := Key{Topic: topic, Index: int32(i)}
			keys = append(keys, key)
			if quarantined {
				damaged = append(damaged, key)
			}
		}
	}
	return slices.Compact(keys), damaged, nil
}

// RemoveTopic deletes a topic's files without opening them, since they may be damaged.
func (d *Dir) RemoveTopic(topic zklayout.ID) error {
	if err := errors.Join(d.aside.DeleteTopic(topic), d.removeKept(topic)); err != nil {
		return err
	}
	keys, err := d.PartitionsOf(topic)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = d.RemovePartition(keys[i])
	}
	if err != nil {
		return err
	}

	if err := d.fs.Remove(d.name(topicsDir, topic.String())); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return vfs.SyncDir(d.fs, d.name(topicsDir)) // the broker is not asked again once it has confirmed the deletion
}

// RemoveTopicIfEmpty removes a topic's folder unless a partition is left in it.
func (d *Dir) RemoveTopicIfEmpty(topic zklayout.ID) {
	_ = d.fs.Remove(d.name(topicsDir, topic.String()))
}

// RemovePartition deletes a partition's files, if there are any, and those that are quarantined.
func (d *Dir) RemovePartition(key Key) error {
	if err := d.removeFiles(key); err != nil {
		return err
	}
	return d.RemoveDamaged(key)
}

// removeFiles deletes a partition's directory. If the partition is in a damaged journal, its data stays there until the
// journal is discarded.
func (d *Dir) removeFiles(key Key) error {
	fsys := d.fs
	if d.JournalDamaged() {
		fsys = d.disk
	}
	if err := partition.Remove(fsys, d.PartitionDir(key)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
