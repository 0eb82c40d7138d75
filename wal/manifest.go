package wal

import (
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The manifest is the file that lists a log's segments, and a segment leaves the log when a manifest without it is
// durable. This file writes manifests, and then recycles or removes the files of the segments that were dropped.

func (l *Log) writeManifest(m *manifest) error {
	return vfs.WriteFile(l.fs, filepath.Join(l.dir, manifestName), m.encode())
}

// manifestLocked describes segments as they are now.
func (l *Log) manifestLocked(segs []*segment) *manifest {
	m := &manifest{nextKey: l.nextKey, entries: make([]manifestEntry, len(segs))}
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
	unsyncedNames := l.unsyncedNames
	l.manifestDirty = false
	l.unsyncedNames = false
	l.mu.Unlock()
	err := l.storeManifest(m, unsyncedNames)
	l.mu.Lock()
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
