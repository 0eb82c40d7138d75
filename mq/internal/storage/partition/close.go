package partition

import (
	"cmp"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// shut closes the partition to all calls, and waits for the work under way, so that the caller is its only user. It
// returns the log, or nil if that was not open. ok is false if the partition was shut before.
func (p *Partition) shut() (l *wal.Log, ok bool) {
	if !p.store.markClosed() {
		return nil, false
	}
	p.store.compactMu.lock() // a running compaction notices the close and gives up
	defer p.store.compactMu.unlock()
	p.store.openMu.lock() // waits for a goroutine that is opening the log
	defer p.store.openMu.unlock()
	p.Integrity.damageMu.lock() // waits for a goroutine that is recording damage
	defer p.Integrity.damageMu.unlock()
	p.cursors.close()
	return p.store.log.Load(), true
}

// Close syncs and closes the log, writes a checkpoint, and clears the meta file's dirty flag. After a failed write or
// sync it only closes the log, and returns that failure. A second Close returns nil.
func (p *Partition) Close() error {
	p.store.upkeepMu.lock()
	restoreErr := p.retryRestore()
	p.store.upkeepMu.unlock()

	failed := cmp.Or(p.Err(), restoreErr)
	l, ok := p.shut()
	if !ok {
		return nil
	}
	if l != nil {
		if err := l.Close(); err != nil && failed == nil {
			failed = err
		}
	}

	if failed != nil || !p.store.dirty.Load() { // not dirty: the log has not changed since the meta file was written
		return failed
	}
	if err := p.Checkpoints.writeAtClose(); err != nil {
		return err
	}

	m := p.store.meta
	m.dirty = false
	m.end = p.live.state.end
	m.logStart = p.live.logStart.Load()
	if err := vfs.WriteFile(p.store.cfg.FS, p.store.dir.path(metaFile), m.encode()); err != nil {
		return err
	}
	// A new partition's first meta file is not synced, and the marker newFile tells Open to assume the initial values
	// if that file is torn. The marker's removal needs no sync: while it exists, the meta file differs from those
	// values only in the dirty flag and the end.
	return removeFile(p.store.cfg.FS, p.store.dir.path(newFile))
}

// Abort closes the log and leaves the files as a kill would. It is also for a partition whose disk has failed. It may
// be called again.
func (p *Partition) Abort() {
	if l, ok := p.shut(); ok && l != nil {
		_ = l.Close()
	}
}

// Delete closes the partition and removes its directory.
func (p *Partition) Delete() error {
	p.Abort()
	if !p.store.dirExists {
		return nil
	}
	return Remove(p.store.cfg.FS, p.store.cfg.Dir)
}
