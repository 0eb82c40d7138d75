package logdir

import (
	"errors"
	"io/fs"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/damagedlog"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// damagedSuffix follows the name of a partition's directory once that is set aside. Such a directory, even an empty
// one, says that the replica beside it is a new copy which has not been verified.
const damagedSuffix = ".damaged"

// KeptInfix stands between a partition's index and a time in the name of damaged files that have outlived their repair.
const KeptInfix = ".kept-"

// RepairAdvice returns the command that lists the directory's damage, and keeps what is intact.
func (d *Dir) RepairAdvice() string { return "vivarium repair " + d.dir }

// DamagedDir returns the path at which a replica's damaged files are set aside.
func (d *Dir) DamagedDir(key Key) string { return d.PartitionDir(key) + damagedSuffix }

// HasSetAside reports whether a replica's damaged files are set aside.
func (d *Dir) HasSetAside(key Key) bool {
	d.kept.Lock()
	defer d.kept.Unlock()
	return d.kept.setAside[key]
}

func (d *Dir) noteSetAside(key Key, has bool) {
	d.kept.Lock()
	defer d.kept.Unlock()
	delete(d.kept.setAside, key)
	if has {
		d.kept.setAside[key] = true
	}
}

// OpenDamaged returns a reader of a replica's files that are set aside. If the replica had no files of its own, it
// reads them from the damaged journal.
func (d *Dir) OpenDamaged(key Key) (*damagedlog.Reader, error) {
	if !d.damagedInJournal(key) {
		return damagedlog.Open(d.disk, d.DamagedDir(key)), nil
	}

	d.salvaging <- struct{}{}
	defer func() { <-d.salvaging }()
	if d.salvaged == nil {
		// No directory has this marker file, so the result includes the partitions that have a new copy by now.
		whole, err := packfs.Salvage(packfs.Config{Disk: d.disk, Root: d.name(topicsDir), MarkerFile: damagedSuffix})
		switch {
		case err == nil:
			d.salvaged = whole.Files
		case partition.IsDamage(err) || errors.Is(err, fs.ErrNotExist): // nothing is left to read
			d.salvaged = vfs.NewMem()
		default:
			return nil, err
		}
	}
	return damagedlog.Open(d.salvaged, d.PartitionDir(key)), nil
}

func (d *Dir) damagedInJournal(key Key) bool {
	names, _ := d.disk.ReadDir(d.DamagedDir(key))
	return d.JournalDamaged() && !slices.Contains(names, partition.LogDir)
}

// KeepDamaged renames the files that are set aside, so that they stay until their topic is deleted, and returns the new
// path. If they are in the damaged journal, which will be deleted, it copies the tail from old to that path. It closes
// old.
func (d *Dir) KeepDamaged(key Key, old *damagedlog.Reader, tail setaside.Tail) (string, error) {
	from, to := d.DamagedDir(key), d.PartitionDir(key)+KeptInfix+strconv.FormatInt(time.Now().UnixMilli(), 10)
	if d.damagedInJournal(key) {
		if _, err := setaside.New(d.disk, from, math.MaxInt64, 0).Save(old, tail, time.Now()); err != nil {
			return "", err
		}
	}
	old.Close()
	if err := d.disk.Rename(from, to); err != nil && !errors.Is(err, fs.ErrNotExist) { // an earlier attempt may have renamed it, and failed to sync
		return "", err
	}
	return to, vfs.SyncDir(d.disk, path.Dir(to))
}

// removeKept deletes what KeepDamaged has kept of a topic.
func (d *Dir) removeKept(topic zklayout.ID) error {
	names, err := d.disk.ReadDir(d.name(topicsDir, topic.String()))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		if err == nil && strings.Contains(name, KeptInfix) {
			err = d.removeOld(d.name(topicsDir, topic.String(), name))
		}
	}
	return err
}

// removeOld deletes a directory of damaged files.
func (d *Dir) removeOld(dir string) error {
	if names, _ := d.disk.ReadDir(dir); slices.Contains(names, setaside.DirName) {
		if err := partition.Remove(d.disk, path.Join(dir, setaside.DirName)); err != nil {
			return err
		}
	}
	return partition.Remove(d.disk, dir)
}

// StoredBytes returns about how much space a replica's files take, without opening its log.
func (d *Dir) StoredBytes(key Key) int64 { return logBytes(d.fs, d.PartitionDir(key)) }

// DamagedBytes is StoredBytes for the files that are set aside.
func (d *Dir) DamagedBytes(key Key) int64 { return logBytes(d.disk, d.DamagedDir(key)) }

func logBytes(fsys vfs.FS, partitionDir string) (total int64) {
	dir := path.Join(partitionDir, partition.LogDir)
	names, _ := fsys.ReadDir(dir) // a file that cannot be found or measured counts as empty
	for _, name := range names {
		if f, err := fsys.OpenFile(path.Join(dir, name), os.O_RDONLY, 0); err == nil {
			size, _ := f.Size()
			total += size
			_ = f.Close()
		}
	}
	return total
}

// SetAside moves the files of a closed replica out of the way, and leaves the replica empty. After a crash, either the
// old files are still in place, or the set-aside directory exists and marks the replica as a new copy.
//
// Only a replica's first files are kept. If the new copy turns out to be damaged as well, it is deleted: it holds only
// what the leader has sent, and a disk that damages every copy would otherwise fill up with them.
func (d *Dir) SetAside(key Key) error {
	from, to := d.PartitionDir(key), d.DamagedDir(key)
	_, err := d.disk.ReadDir(to)
	again := err == nil
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}

	if packed := d.pack.Find(from); packed != nil && packed.Unpack() != nil { // it lacks its marker file
		err = partition.Remove(d.fs, from)
	}
	switch {
	case err != nil:
	case again:
		err = d.removeFiles(key)
	default:
		if err = d.fs.Rename(from, to); errors.Is(err, fs.ErrNotExist) {
			err = vfs.MakeDir(d.fs, to)
		} else if err == nil {
			err = vfs.SyncDir(d.fs, path.Dir(to))
		}
	}
	if err != nil {
		return err
	}

	d.noteSetAside(key, true)
	return partition.Create(d.LogConfig(key))
}

// RemoveDamaged deletes the files of a replica that are set aside, if there are any.
func (d *Dir) RemoveDamaged(key Key) error {
	if _, err := d.disk.ReadDir(d.DamagedDir(key)); !errors.Is(err, fs.ErrNotExist) {
		if err := d.removeOld(d.DamagedDir(key)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	d.noteSetAside(key, false)
	return nil
}

// JournalDamaged reports whether the start found the journal of packed partitions damaged, and it is still there. Until
// DiscardJournal, only partitions with directories of their own can be opened.
func (d *Dir) JournalDamaged() bool { return partition.IsDamage(d.pack.Err()) }

// InJournal reports whether a replica cannot be opened because it may be in a journal that cannot be read.
func InJournal(err error) bool { return errors.As(err, new(*packfs.JournalError)) }

// CreateBesideJournal gives a replica that is new to this broker a directory of its own, if the journal is damaged.
func (d *Dir) CreateBesideJournal(key Key) error {
	if !d.JournalDamaged() || d.found[key] {
		return nil
	}
	if names, _ := d.disk.ReadDir(d.PartitionDir(key)); slices.Contains(names, partition.MarkerFile) {
		return nil
	}
	return partition.Create(d.LogConfig(key))
}

// DiscardJournal deletes a damaged journal. The caller has verified a new copy of every replica that may be in it.
func (set *Set) DiscardJournal(d *Dir) error {
	if err := d.pack.Discard(); err != nil {
		return err
	}
	d.salvaging <- struct{}{}
	d.salvaged = nil
	<-d.salvaging

	set.mu.Lock()
	defer set.mu.Unlock()
	maps.DeleteFunc(set.mu.refused, func(key Key, why error) bool { // replicas that were reassigned meanwhile
		return set.mu.homes[key] == d && InJournal(why)
	})
	return nil
}

// Place returns the directory that a replica lives in, or nil. Unlike Home, it also returns a directory that is
// offline.
func (set *Set) Place(key Key) *Dir {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.mu.homes[key]
}

// Admit lets Home succeed for a replica that a damaged journal has hidden, once it has a directory of its own.
func (set *Set) Admit(key Key) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if partition.IsDamage(set.mu.refused[key]) {
		delete(set.mu.refused, key)
	}
}
