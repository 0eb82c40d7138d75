package logdir

import (
	"crypto/rand"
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

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/damagedlog"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A repair replaces a replica's damaged files with a new copy from the leader, but those files may hold the only copy
// of some records. Invariant: they stay on the disk until the new copy has been verified.
//
//  1. Quarantine renames the replica's directory N to N.damaged, and creates an empty replica in its place.
//  2. While the replica is copied anew, the repair reads the intact batches of the old files through OpenDamaged.
//  3. RemoveDamaged deletes the old files. If they have records that no other file has, KeepDamaged first renames them
//     to N.kept-TIME.
//
// A small partition may have no directory, because it is packed into a journal that many share (package packfs). If
// that journal is damaged, N.damaged is empty, and the journal serves as the old files until DiscardJournal.
//
// Dir.fs shows packed partitions as if they had directories, and Dir.unpackedFS does not. A partition's directory
// counts as existing once it has partition.MarkerFile.

// damagedSuffix follows the name of a partition's directory once that is quarantined. Such a directory, even an empty
// one, says that the replica beside it is a new copy which has not been verified.
const damagedSuffix = ".damaged"

// KeptInfix stands between a partition's index and a time in the name of damaged files that have outlived their repair.
const KeptInfix = ".kept-"

// IsKept reports whether KeepDamaged may have made this name. A person's copy or archive of such files has another.
func IsKept(name string) bool {
	index, millis, _ := strings.Cut(name, KeptInfix)
	_, indexErr := strconv.ParseUint(index, 10, 31)
	_, millisErr := strconv.ParseInt(millis, 10, 64)
	return indexErr == nil && millisErr == nil
}

// RepairAdvice returns the command that lists the directory's damage, and keeps what is intact.
func (d *Dir) RepairAdvice() string { return "vivarium repair " + escape.ShellWord(d.dir) }

// DamagedDir returns the path at which a replica's damaged files are quarantined.
func (d *Dir) DamagedDir(key Key) string { return d.PartitionDir(key) + damagedSuffix }

// HasQuarantined reports whether a replica's damaged files are quarantined.
func (d *Dir) HasQuarantined(key Key) bool {
	d.updates.Lock()
	defer d.updates.Unlock()
	return d.updates.quarantined[key]
}

func (d *Dir) noteQuarantined(key Key) {
	d.updates.Lock()
	defer d.updates.Unlock()
	d.updates.quarantined[key] = true
}

// OpenDamaged returns a reader of a replica's quarantined files. If the replica had no files of its own, it reads them
// from the damaged journal.
func (d *Dir) OpenDamaged(key Key) (*damagedlog.Reader, error) {
	if !d.damagedInJournal(key) {
		return damagedlog.Open(d.unpackedFS, d.DamagedDir(key)), nil
	}

	d.salvageLock <- struct{}{}
	defer func() { <-d.salvageLock }()
	if d.salvagedJournal == nil {
		files, err := d.salvageJournal()
		if err != nil {
			return nil, err
		}
		d.salvagedJournal = files
	}
	return damagedlog.Open(d.salvagedJournal, d.PartitionDir(key)), nil
}

// salvageJournal returns what is intact in the damaged journal, even of partitions that have a new copy by now.
func (d *Dir) salvageJournal() (*vfs.Mem, error) {
	// Salvage skips each partition whose directory on the disk has the MarkerFile, as a new copy does. With a name that
	// no file has, it skips none.
	const nameOfNoFile = damagedSuffix
	salvaged, err := packfs.Salvage(packfs.Config{Disk: d.unpackedFS, Root: d.name(topicsDir), MarkerFile: nameOfNoFile})
	switch {
	case err == nil:
		return salvaged.Files, nil
	case partition.IsDamage(err) || errors.Is(err, fs.ErrNotExist): // nothing is left to read
		return vfs.NewMem(), nil
	}
	return nil, err
}

// damagedInJournal reports whether a replica's old files are in the damaged journal, and not in its quarantine.
func (d *Dir) damagedInJournal(key Key) bool {
	names, _ := d.unpackedFS.ReadDir(d.DamagedDir(key))
	return d.JournalDamaged() && !slices.Contains(names, partition.LogDir)
}

// KeepDamaged renames a replica's quarantined files, so that they stay until their topic is deleted, and returns the
// new path. old is the reader of those files, which KeepDamaged closes. A damaged journal will be deleted, so if the
// files are in one, KeepDamaged copies the records in tail to the new path.
func (d *Dir) KeepDamaged(key Key, old *damagedlog.Reader, tail setaside.Tail) (string, error) {
	from := d.DamagedDir(key)
	to := d.PartitionDir(key) + KeptInfix + strconv.FormatInt(time.Now().UnixMilli(), 10)
	if d.damagedInJournal(key) {
		const bytesMax, ageMax = math.MaxInt64, 0
		store := setaside.New(d.unpackedFS, from, bytesMax, ageMax)
		if _, err := store.Save(old, tail, time.Now()); err != nil {
			return "", err
		}
	}
	old.Close()
	if err := d.unpackedFS.Rename(from, to); err != nil && !errors.Is(err, fs.ErrNotExist) { // an earlier attempt may have renamed it, and failed to sync
		return "", err
	}
	return to, vfs.SyncDir(d.unpackedFS, path.Dir(to))
}

// removeKept deletes what KeepDamaged has kept of a topic.
func (d *Dir) removeKept(topic zklayout.ID) error {
	names, err := d.unpackedFS.ReadDir(d.name(topicsDir, topic.String()))
	if err != nil {
		return ignoreNotExist(err)
	}
	for _, name := range names {
		if !IsKept(name) {
			continue
		}
		if err := d.removeQuarantine(d.name(topicsDir, topic.String(), name)); err != nil {
			return err
		}
	}
	return nil
}

// removeQuarantine deletes a directory of damaged files. If other programs' files are left in it, the directory is
// renamed, because the next start would take its name for an unfinished repair.
func (d *Dir) removeQuarantine(dir string) error {
	if err := sweep.Dir(d.unpackedFS, path.Join(dir, setaside.DirName), setaside.IsOwnFile); err != nil {
		return err
	}
	if err := partition.Remove(d.unpackedFS, dir); err != nil {
		return err
	}
	if left, _ := d.unpackedFS.ReadDir(dir); len(left) == 0 {
		return nil
	}

	to := path.Join(path.Dir(dir), "foreign-"+rand.Text())
	d.log.Warn(foreignMessage, "dir", to)
	return d.renameOrCreate(dir, to)
}

// StoredBytes returns about how much space a replica's files take, without opening its log.
func (d *Dir) StoredBytes(key Key) int64 { return logBytes(d.fs, d.PartitionDir(key)) }

// DamagedBytes returns about how much space a replica's quarantined files take.
func (d *Dir) DamagedBytes(key Key) int64 { return logBytes(d.unpackedFS, d.DamagedDir(key)) }

func logBytes(fsys vfs.FS, partitionDir string) (total int64) {
	dir := path.Join(partitionDir, partition.LogDir)
	names, _ := fsys.ReadDir(dir) // a file that cannot be found or measured counts as empty
	for _, name := range names {
		f, err := fsys.OpenFile(path.Join(dir, name), os.O_RDONLY, 0)
		if err != nil {
			continue
		}
		size, _ := f.Size()
		total += size
		_ = f.Close()
	}
	return total
}

// Quarantine moves the files of a closed replica out of the way, and leaves the replica empty. After a crash, either
// the old files are still in place, or the quarantine exists and shows that the replica is a new copy.
//
// Only a replica's first files are kept. If the new copy turns out to be damaged as well, it is deleted: it holds only
// what the leader has sent, and a disk that damages every copy would otherwise fill up with them.
func (d *Dir) Quarantine(key Key) error {
	from := d.PartitionDir(key)
	if err := d.flusher.RestoreLog(path.Join(from, partition.LogDir)); err != nil { // a replay would not find the new name
		return err
	}

	to := d.DamagedDir(key)
	_, err := d.unpackedFS.ReadDir(to)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	alreadyQuarantined := err == nil

	// Only a directory on the disk can be renamed, so a packed partition is unpacked first. If it lacks its marker
	// file, it does not count as existing, and what is left of it is removed.
	if packed := d.pack.Find(from); packed != nil {
		err := packed.Unpack()
		if errors.Is(err, fs.ErrNotExist) {
			err = partition.Remove(d.fs, from)
		}
		if err != nil {
			return err
		}
	}

	if alreadyQuarantined {
		err = d.removeFiles(key)
	} else {
		err = d.renameOrCreate(from, to)
	}
	if err != nil {
		return err
	}

	d.noteQuarantined(key)
	return partition.Create(d.LogConfig(key))
}

// renameOrCreate durably renames a directory. If from does not exist, it creates to as an empty directory.
func (d *Dir) renameOrCreate(from, to string) error {
	err := d.fs.Rename(from, to)
	if errors.Is(err, fs.ErrNotExist) {
		return vfs.MakeDir(d.fs, to)
	}
	if err != nil {
		return err
	}
	return vfs.SyncDir(d.fs, path.Dir(to))
}

// RemoveDamaged deletes a replica's quarantined files, if there are any.
func (d *Dir) RemoveDamaged(key Key) error {
	if _, err := d.unpackedFS.ReadDir(d.DamagedDir(key)); !errors.Is(err, fs.ErrNotExist) {
		if err := d.removeQuarantine(d.DamagedDir(key)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	d.updates.Lock()
	defer d.updates.Unlock()
	delete(d.updates.quarantined, key)
	return nil
}

// JournalDamaged reports whether the start found the journal of packed partitions damaged, and it is still there. Until
// DiscardJournal, only partitions with directories of their own can be opened.
func (d *Dir) JournalDamaged() bool { return partition.IsDamage(d.pack.Err()) }

// InJournal reports whether err comes from an unreadable journal of packed partitions, which may hold the replica.
func InJournal(err error) bool { return errors.As(err, new(*packfs.JournalError)) }

// CreateBesideJournal gives a replica that is new to this broker a directory of its own, if the journal is damaged.
func (d *Dir) CreateBesideJournal(key Key) error {
	if !d.JournalDamaged() || d.foundAtOpen[key] {
		return nil
	}
	if names, _ := d.unpackedFS.ReadDir(d.PartitionDir(key)); slices.Contains(names, partition.MarkerFile) {
		return nil
	}
	return partition.Create(d.LogConfig(key))
}

// DiscardJournal deletes a damaged journal. The caller has verified a new copy of every replica that may be in it.
func (set *Set) DiscardJournal(d *Dir) error {
	if err := d.pack.Discard(); err != nil {
		return err
	}
	d.salvageLock <- struct{}{}
	d.salvagedJournal = nil
	<-d.salvageLock

	set.mu.Lock()
	defer set.mu.Unlock()
	maps.DeleteFunc(set.mu.openErrors, func(key Key, why error) bool { // replicas that were reassigned meanwhile
		return set.mu.homes[key] == d && InJournal(why)
	})
	return nil
}

// AllowNewCopy lets Home, which finds a replica's directory, succeed again for a replica that was refused because of a
// damaged journal. The replica must have a directory of its own by now.
func (set *Set) AllowNewCopy(key Key) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if partition.IsDamage(set.mu.openErrors[key]) {
		delete(set.mu.openErrors, key)
	}
}
