package logdir

import (
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Thousands of nearly empty partitions would need thousands of files and syncs. So a broker with many replicas packs
// the small ones into one journal, which package packfs shows as ordinary directories.

// packedVersion is the version of a data directory with packed partitions. Earlier releases would see those partitions
// as empty, and must not start. They ignore the version's value, but refuse one that is not an integer.
const packedVersion = 1.1

// openPack layers the packed partitions over the disk.
func (d *Dir) openPack(cfg *Config) {
	size := cfg.PackPartitionBytes
	d.markedPacked.Store(d.id.Version == packedVersion)
	// A directory in memory is packed only if it has been before, or if a PackMinReplicas of 0 asks for it.
	if vfs.InMemory(d.fs) && !d.markedPacked.Load() && cfg.PackMinReplicas > 0 {
		return
	}

	d.pack = packfs.Open(packfs.Config{
		Disk: d.fs, Root: d.name(topicsDir), MarkerFile: partition.MarkerFile, Logger: cfg.Logger, DirBytes: size, SyncAll: d.syncAll,
		RemoveCopy: partition.Remove,
		Wanted: func() bool {
			if size <= 0 || !d.shouldPack() {
				return false
			}
			return d.markPacked() // must be durable before the first partition is packed
		},
	})
	d.fs = d.pack
	err := d.pack.Err()
	if d.JournalDamaged() {
		cfg.Logger.Error("the journal of small partitions is damaged: they are copied again from the other replicas", "err", err,
			"cure", "for those without another replica in sync, stop the broker and run "+d.RepairAdvice())
	} else if err != nil {
		cfg.Logger.Error("small partitions are offline here", "err", err,
			"cure", "fix the cause, and restart the broker")
	}
}

// syncAll is for a caller that needs a number of syncs below dir. If enough others wait too, it syncs the whole file
// system instead, and returns true. nonVital times the call, as one whose slowness alone proves no stalled disk.
func (d *Dir) syncAll(dir string, syncs int) bool {
	defer d.condition.nonVital.Begin().End()
	return d.bulkFS != nil && d.bulkFS.SyncAll(dir, syncs)
}

// Journal returns the journal of packed partitions, or nil if the directory cannot have one.
func (d *Dir) Journal() *packfs.FS { return d.pack }

// markPacked durably sets the directory's version to packedVersion, and reports whether that worked.
func (d *Dir) markPacked() bool {
	if d.markedPacked.Load() {
		return true
	}
	d.identityLock.Lock()
	defer d.identityLock.Unlock()
	if !d.markedPacked.Load() {
		d.id.Version = packedVersion
		err := d.writeIdentityUnlessDamaged()
		d.markedPacked.Store(err == nil)
	}
	return d.markedPacked.Load()
}

// logs returns the file system that partitions use. Once topicsDir is durable, they need not sync its ancestors.
func (d *Dir) logs() vfs.FS {
	if !d.topicsDurable {
		return d.fs
	}
	return skipAncestorSyncs{d.fs, filepath.Clean(d.name(topicsDir))}
}

// skipAncestorSyncs is a file system for the files in a durable directory. It skips the syncs of that directory's
// ancestors, which vfs.MakeDir asks for.
type skipAncestorSyncs struct {
	vfs.FS
	durable string
}

func (b skipAncestorSyncs) SyncDir(name string) error {
	for dir := b.durable; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if name == filepath.Dir(dir) {
			return nil
		}
	}
	return b.FS.SyncDir(name)
}

// PackWhen sets the condition under which new partitions are packed. It must be called before a log is opened.
func (set *Set) PackWhen(shouldPack func() bool) {
	for _, d := range set.All() {
		d.shouldPack = shouldPack
	}
}
