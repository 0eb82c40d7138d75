package logdir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file lists and removes the directories topics/<topic id>/<partition>. A damaged replica is quarantined: its
// directory gets damagedSuffix, and a new copy may stand beside it. Small partitions live in a shared journal
// (Dir.pack), which Dir.fs shows as such directories too, and Dir.unpackedFS does not.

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
			if slices.Contains(damaged, key) || !d.onlyForeign(key) {
				d.foundAtOpen[key] = true
			}
		}
		for _, key := range damaged {
			d.noteQuarantined(key)
		}
	}

	// If the list of topics that acknowledge unsynced records is damaged, all topics just found count as such.
	if err := d.assumeRelaxed(); err != nil {
		return err
	}
	return d.loadStages() // the copies of unfinished moves between directories do not count as found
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
		i, err := strconv.ParseUint(number, 10, 31)
		if err != nil {
			continue
		}
		key := Key{Topic: topic, Index: int32(i)}
		keys = append(keys, key)
		if quarantined {
			damaged = append(damaged, key)
		}
	}
	return slices.Compact(keys), damaged, nil // a partition may have both directories
}

// onlyForeign reports whether a replica's directory holds only files of other programs, which its deletion has spared.
func (d *Dir) onlyForeign(key Key) bool { return partition.OnlyForeign(d.fs, d.PartitionDir(key)) }

const foreignMessage = "a directory of deleted data stays, because it has files that are not the broker's: move or delete them"

// RemoveTopic deletes a topic's files without opening them, since they may be damaged. SyncRemovals makes that durable.
func (d *Dir) RemoveTopic(topic zklayout.ID) error {
	// The records and the damaged files that were set aside go with the topic.
	if err := errors.Join(d.aside.DeleteTopic(topic), d.removeKept(topic)); err != nil {
		return err
	}
	keys, err := d.PartitionsOf(topic)
	if err != nil {
		return err
	}
	for _, key := range keys {
		if err := d.RemovePartition(key); err != nil {
			return err
		}
	}
	if err := d.RemoveTopicIfEmpty(topic); err != nil {
		return err
	}
	return d.checkRemoved(topic)
}

// checkRemoved returns an error if a removed topic has a partition again, and warns of any other files that are left.
func (d *Dir) checkRemoved(topic zklayout.ID) error {
	keys, err := d.PartitionsOf(topic)
	if err != nil {
		return err
	}
	dir := d.name(topicsDir, topic.String())
	if slices.ContainsFunc(keys, func(key Key) bool { return !d.onlyForeign(key) }) {
		return fmt.Errorf("%s: a move between directories has written there again", dir)
	}
	if left, _ := d.fs.ReadDir(dir); len(left) > 0 {
		d.log.Warn(foreignMessage, "dir", dir)
	}
	return nil
}

// RemoveTopicIfEmpty removes a topic's directory if that is empty, apart from litter such as .DS_Store.
func (d *Dir) RemoveTopicIfEmpty(topic zklayout.ID) error {
	return sweep.Dir(d.fs, d.name(topicsDir, topic.String()), func(string) bool { return false })
}

// SyncRemovals makes the earlier removals of topics and partitions durable, also those of a process that was killed.
// Windows and shared folders cannot sync a directory. They store the changes of names in order, so there the sync of a
// new file does it. That file stays empty, since the disk may be full.
func (d *Dir) SyncRemovals() error {
	if err := vfs.SyncDir(d.fs, d.name(topicsDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	d.saveLock <- struct{}{}
	defer func() { <-d.saveLock }()
	name := d.name(barrierFile)
	if err := d.directFS.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := d.directFS.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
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
		fsys = d.unpackedFS
	}
	return ignoreNotExist(partition.Remove(fsys, d.PartitionDir(key)))
}
