package wal

import (
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The manifest is the file that lists a log's segments, and a segment leaves the log when a manifest without it is
// durable. This file writes manifests, and then recycles or removes the files of the segments that were dropped.

// storeManifest makes the log's directory and the names in it durable if they are not, and then writes m. renamed says
// whether m has taken the manifest's name in any attempt.
func (l *Log) storeManifest(m *manifest, unsyncedNames bool) (renamed bool, _ error) {
	if !l.dirDurable { // only the running flush changes it
		if err := l.retryWhileExhausted(l.makeDir); err != nil {
			return false, err
		}
	}

	if unsyncedNames {
		if err := l.retryWhileExhausted(func() error { return l.syncDir(l.dir) }); err != nil {
			return false, err
		}
	}

	fsys := &renameObserver{FS: l.fs}
	err := l.retryWhileExhausted(func() error { return vfs.WriteFile(fsys, filepath.Join(l.dir, manifestName), m.encode()) })
	return fsys.renamed, err
}

// renameObserver notes that a rename has succeeded.
type renameObserver struct {
	vfs.FS
	renamed bool
}

func (o *renameObserver) Rename(oldName, newName string) error {
	err := o.FS.Rename(oldName, newName)
	o.renamed = o.renamed || err == nil
	return err
}

// manifestLocked describes segments as they are now.
func (l *Log) manifestLocked(segs []*segment) *manifest {
	m := &manifest{nextKey: l.nextKey, truncatedBelow: l.truncatedBelow, entries: make([]manifestEntry, len(segs))}
	for i, s := range segs {
		m.entries[i] = manifestEntry{
			fileNum: s.fileNum, sealed: s.sealed, id: s.id,
			firstKey: s.firstKey, lastKey: s.lastKey, end: s.end, firstAppend: s.firstAppend, lastAppend: s.lastAppend,
		}
	}
	return m
}

// flushManifestLocked makes the next flush write the manifest, and waits for that flush. Appends continue meanwhile.
func (l *Log) flushManifestLocked() error {
	l.manifestDirty = true
	l.changeCount++
	return l.waitDurableLocked(l.changeCount)
}

// replaceManifestLocked writes m, releasing the lock meanwhile. The caller has exclusive access, and has synced the
// segments that m lists. A failure poisons the log.
func (l *Log) replaceManifestLocked(m *manifest) error {
	if err := l.tryReplaceManifestLocked(m); err != nil {
		l.poisonLocked(err)
		return l.poisonErr
	}
	return nil
}

// tryReplaceManifestLocked is like replaceManifestLocked. But if a lack of space leaves the old manifest in place, it
// returns that error, and the log stays usable.
func (l *Log) tryReplaceManifestLocked(m *manifest) error {
	manifestDirty, unsyncedNames := l.manifestDirty, l.unsyncedNames
	l.manifestDirty = false
	l.unsyncedNames = false
	l.mu.Unlock()
	renamed, err := l.storeManifest(m, unsyncedNames)
	l.mu.Lock()
	if retriable(err) && !renamed {
		l.manifestDirty = l.manifestDirty || manifestDirty
		l.unsyncedNames = l.unsyncedNames || unsyncedNames
		return err
	}
	if err != nil {
		l.poisonLocked(err)
		return l.poisonErr
	}
	l.manifestWrittenLocked(0) // the caller drops the segments that m omits
	return nil
}

// manifestWrittenLocked notes that the manifest is durable. drops is how many of the oldest segments it no longer
// lists, and these are disposed of.
func (l *Log) manifestWrittenLocked(drops int) {
	l.dirDurable = true
	l.hasManifest = true
	l.indexFilesDue = true // for newly sealed segments
	if drops > 0 {
		l.truncatedBelow = l.segs[drops-1].lastKey + 1
		l.dropSegmentsLocked(l.segs[:drops])
		// A new array: a flush may be looking at the old one.
		l.segs = append([]*segment(nil), l.segs[drops:]...)
	}
	l.removeDroppedFilesLocked()
}

// dropSegmentsLocked drops segments that the manifest no longer lists. It keeps one file for recycling, if no read is
// using it. In memory it keeps none, because a new file is free there and an old one takes up memory.
func (l *Log) dropSegmentsLocked(segs []*segment) {
	for _, s := range segs {
		s.dropped = true
		s.droppedAtHead = s.dropPending // TruncateBefore chose it, so a reader at its end has missed nothing
		l.segsToClose = append(l.segsToClose, s)
		inUse := s.activeReads != 0 || s.sentByKernel // sockets may still refer to pages that the kernel has sent
		if l.spareFile == 0 && !inUse && !l.inMemory {
			l.spareFile = s.fileNum
			l.spareSince = l.now()
		} else {
			l.filesToRemove = append(l.filesToRemove, s.fileNum)
		}
	}
	l.generation.Add(1) // makes readers check their positions
	l.wakeReadersLocked()
}

// removeDroppedFilesLocked closes and removes the files of dropped segments, releasing the lock meanwhile. The caller
// is flushing or has exclusive access. A failed removal is harmless: the manifest does not list the file, and the next
// Open finds it again.
func (l *Log) removeDroppedFilesLocked() {
	toClose, toRemove := l.segsToClose, l.filesToRemove
	if len(toClose)+len(toRemove)+len(l.staleIndexes) == 0 {
		return
	}

	l.segsToClose = nil
	l.filesToRemove = nil
	for _, s := range toClose {
		l.markIndexStaleLocked(s.fileNum)
	}
	for _, num := range toRemove {
		l.markIndexStaleLocked(num)
	}
	stale := l.staleIndexes
	l.staleIndexes = nil

	l.mu.Unlock()
	for _, s := range toClose {
		l.flusher.files.closeForGood(&s.file)
	}
	for _, num := range toRemove {
		l.removeFile(segName(num))
	}
	for _, num := range stale {
		l.removeFile(indexName(num))
	}
	l.mu.Lock()
}

// removeFile removes a file of the log. The caller must not hold the lock. If a segment's file cannot be removed, the
// log tries again after the next manifest, and in Purge.
func (l *Log) removeFile(base string) {
	name := filepath.Join(l.dir, base)
	if err := l.fs.Remove(name); err != nil {
		l.log.Warn("wal: an obsolete file could not be removed", "file", name, "err", err)
		if num, ok := parseSegName(base); ok && !errors.Is(err, fs.ErrNotExist) {
			l.mu.Lock()
			l.filesToRemove = append(l.filesToRemove, num)
			l.mu.Unlock()
		}
		return
	}
	if l.inMemory {
		_ = l.fs.SyncDir(l.dir) // until then vfs.Mem holds what a crash could bring back
	}
}
