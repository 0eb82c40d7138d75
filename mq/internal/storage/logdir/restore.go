package logdir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A restore from a backup calls BeginRestore, writes the logs, and calls Finish and Commit; after a failure it calls
// Discard. "Foreign" files are those that no broker writes. sweep.Dir removes the files that its callback selects, and
// then the directory if that is empty.

// restoringFile exists in a directory until its restore has finished. No broker starts on such a directory.
const restoringFile = "restoring"

// refuseUnfinished returns an error if a directory has the restoringFile.
func refuseUnfinished(disk vfs.FS, dir string) error {
	if names, _ := disk.ReadDir(dir); slices.Contains(names, restoringFile) {
		return fmt.Errorf("%s belongs to a restore that has not finished: empty the directory above it, and restore again", dir)
	}
	return nil
}

// Restoring is a data directory that a restore fills.
type Restoring struct{ d *Dir }

// BeginRestore creates a directory, or takes an empty one, and puts the restoringFile into it until Commit or Discard.
func BeginRestore(disk vfs.FS, dir string, flusher *wal.Flusher) (*Restoring, error) {
	d := newDir(disk, dir)
	d.flusher = flusher
	if err := vfs.MakeDir(disk, dir); err != nil {
		return nil, err
	}
	if names, err := disk.ReadDir(dir); err != nil || len(litter.Without(names)) > 0 {
		return nil, errors.Join(err, fmt.Errorf("%s is not empty", dir))
	}

	file, err := disk.OpenFile(d.name(restoringFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	r := &Restoring{d}
	if err := errors.Join(file.Sync(), file.Close(), vfs.SyncDir(disk, dir)); err != nil {
		return nil, errors.Join(err, r.Discard())
	}
	return r, nil
}

// LogConfig returns the part of a log's configuration that says where it is stored.
func (r *Restoring) LogConfig(key Key) partition.Config { return r.d.LogConfig(key) }

// RemoveLogs removes all partitions, whose logs are closed. Foreign files stay.
func (r *Restoring) RemoveLogs() error {
	d := r.d
	names, err := d.fs.ReadDir(d.name(topicsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, name := range names {
		topic, err := zklayout.ParseID(name)
		if err != nil {
			continue
		}
		if err := r.removeTopic(topic); err != nil {
			return err
		}
	}
	return sweep.Dir(d.fs, d.name(topicsDir), func(string) bool { return false }) // removes only the empty directory
}

func (r *Restoring) removeTopic(topic zklayout.ID) error {
	keys, err := r.d.PartitionsOf(topic)
	if err != nil {
		return err
	}
	for _, key := range keys {
		if err := partition.Remove(r.d.fs, r.d.PartitionDir(key)); err != nil {
			return err
		}
	}
	return r.d.RemoveTopicIfEmpty(topic)
}

// Finish writes the files that a broker leaves beside its logs when it ends gracefully. id is the directory's id, ends
// become the partitions' high watermarks, and names has the topics' names by their ids.
func (r *Restoring) Finish(broker int32, id zklayout.ID, cluster string, ends []partition.Offset, names map[zklayout.ID]string) error {
	d := r.d
	d.id = identity{Version: 1, Broker: broker, Directory: id, Cluster: cluster}
	d.SaveTopicNames(names)
	return errors.Join(
		d.SaveWatermarks(func() []partition.Offset { return ends }, func() {}), // nothing to do once they are saved
		vfs.WriteFile(d.fs, d.name(cleanFile), nil),
		d.writeIdentity(),
	)
}

// Commit removes the restoringFile, so that a broker may start.
func (r *Restoring) Commit() error { return vfs.Remove(r.d.fs, r.d.name(restoringFile)) }

// Discard removes the directory, except for foreign files. The restoringFile goes last, when the restore's other files
// are durably gone.
func (r *Restoring) Discard() error {
	d := r.d
	if err := r.RemoveLogs(); err != nil {
		return err
	}
	besideLogs := func(name string) bool { return isOwnName(name) && name != topicsDir && name != restoringFile }
	if err := sweep.Dir(d.fs, d.dir, besideLogs); err != nil {
		return err
	}
	return sweep.Dir(d.fs, d.dir, func(name string) bool { return name == restoringFile })
}
