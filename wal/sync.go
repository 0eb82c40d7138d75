package wal

import (
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// An fsync is slow, so concurrent callers share one. At most one flush runs at a time, and the manifest never lists
// bytes that are not yet durable.
//  1. A caller notes Log.changeCount as its target, and waits until Log.durableChanges reaches it.
//  2. If no flush is running, the caller runs one for all waiters. For SyncAsync, a worker of the Flusher does.
//  3. The flush syncs the dirty segments, and then writes the manifest if that is out of date.
//  4. It advances durableChanges, wakes the callers that it covered, and wakes one of the others to run the next flush.

// Sync makes all earlier appends durable. Concurrent callers share one fsync, and those that arrive during it share the
// next. An error poisons the log.
func (l *Log) Sync() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usableLocked(); err != nil {
		return err
	}
	l.syncRequested = true
	return l.waitDurableLocked(l.changeCount)
}

// waitDurableLocked waits until changes up to target are durable, flushing when
// nobody else does.
func (l *Log) waitDurableLocked(target uint64) error {
	l.syncRequests++
	for l.durableChanges < target {
		if err := l.usableLocked(); err != nil {
			return err
		}
		switch {
		case l.flushing && target <= l.flushTarget:
			l.waitForFlushLocked(l.flushNumber)
		case l.flushing || l.exclusive:
			l.waitForFlushLocked(l.flushNumber + 1)
		case l.flushStarting:
			l.waitForFlushLocked(l.flushNumber)
		default:
			// This caller flushes, after it has let as many callers arrive as the last flush had.
			l.flushStarting = true
			l.yieldLocked(func() bool {
				return l.flushing || l.exclusive || l.flushWaiters[l.flushNumber%2]+1 >= l.expectedSyncers
			})
			l.flushStarting = false
			if !l.flushing && !l.exclusive {
				_ = l.flushLocked() // the loop finds the error
			}
		}
	}
	return nil
}

// waitForFlushLocked waits for a wake-up from the flush with the number n. Log.flushNumber is the number of the running
// flush or, if none is running, of the next.
func (l *Log) waitForFlushLocked(n uint64) {
	l.flushWaiters[n%2]++
	l.flushDone[n%2].Wait()
}

// SyncAsync calls done once what was appended before it is durable, or will
// never be. It returns at once. The calls come in the order of the SyncAsyncs,
// on a goroutine of the Flusher, which other logs wait for: done must be quick,
// and must not call Close. synced is the last key known durable (0 if there is
// none); err is nil, ErrPoisoned or ErrClosed.
func (l *Log) SyncAsync(done func(synced uint64, err error)) {
	l.mu.Lock()
	l.syncRequested = l.syncRequested || !l.closed
	l.asyncLocked(l.changeCount, done)
}

// asyncLocked arranges for done to be called once the changes up to target are durable. It unlocks l.mu.
func (l *Log) asyncLocked(target uint64, done func(synced uint64, err error)) {
	if l.closed {
		synced := l.syncedKey
		l.mu.Unlock()
		done(synced, ErrClosed)
		return
	}
	l.syncCallbacks.push(asyncSync{target, done})
	l.scheduleFlushLocked()
	flusherClosed := l.flusherClosed
	l.mu.Unlock()
	if flusherClosed {
		l.runScheduledFlush()
	}
}

// scheduleFlushLocked queues the log with the Flusher if it has callbacks or a flush pending. Work that must wait for a
// running flush or an exclusive operation is queued when that ends.
func (l *Log) scheduleFlushLocked() {
	idle := l.syncCallbacks.empty() && (!l.wantFlush || l.usableLocked() != nil)
	if l.scheduled || idle {
		return
	}
	if (l.flushing || l.exclusive) && !l.callbackReadyLocked() {
		return
	}
	l.scheduled = l.flusher.enqueue(l)
	l.flusherClosed = !l.scheduled
}

// callbackReadyLocked reports whether the first SyncAsync can be answered.
func (l *Log) callbackReadyLocked() bool {
	return !l.syncCallbacks.empty() && (l.syncCallbacks.first().target <= l.durableChanges || l.usableLocked() != nil)
}

// runScheduledFlush runs on a worker of the Flusher. It calls the callbacks that are ready, flushes at most once, calls
// those that the flush completed, and queues the log again if more work has arrived.
func (l *Log) runScheduledFlush() {
	l.mu.Lock()
	l.runCallbacksLocked()
	wanted := !l.syncCallbacks.empty() || l.wantFlush
	mayFlush := !l.flushing && !l.exclusive
	if wanted && mayFlush && l.usableLocked() == nil {
		_ = l.flushLocked() // a failure poisons the log, which the callbacks report
		l.runCallbacksLocked()
	}

	l.saveIndexesLocked()
	l.scheduled = false
	l.scheduleFlushLocked()
	if !l.scheduled {
		l.closeCond.Broadcast()
	}
	l.mu.Unlock()
}

// runCallbacksLocked calls the SyncAsync callbacks whose outcome is known, releasing the lock around each.
func (l *Log) runCallbacksLocked() {
	for l.callbackReadyLocked() {
		s := l.syncCallbacks.pop()
		synced := l.syncedKey
		err := error(nil)
		if s.target > l.durableChanges {
			err = l.usableLocked()
		}
		l.mu.Unlock()
		s.done(synced, err)
		l.mu.Lock()
	}
}

// dirtySegment is a segment as a flush found it.
type dirtySegment struct {
	seg *segment
	end int64
}

// flushLocked makes everything visible durable: the files with unsynced bytes, then the manifest if it has to name new
// segments or forget old ones. Neither l.flushing nor l.exclusive may be set. It sets l.flushing, and releases
// the lock during I/O.
func (l *Log) flushLocked() error {
	l.flushing = true
	l.flushTarget = l.changeCount
	err := l.runFlushLocked()
	l.flushing = false
	if err != nil {
		l.poisonLocked(err)
	}

	now, next := l.flushNumber%2, (l.flushNumber+1)%2
	l.expectedSyncers = 1 + l.flushWaiters[now] + l.flushWaiters[next]
	l.flushDone[now].Broadcast()
	l.flushWaiters[now] = 0
	if l.flushWaiters[next] > 0 {
		l.flushDone[next].Signal() // the woken caller runs the next flush
		l.flushWaiters[next]--
	}

	l.flushNumber++
	if l.exclusive {
		l.idleCond.Broadcast()
	}
	l.scheduleFlushLocked()
	return err
}

// flushAllLocked flushes for a caller that has exclusive access to the log. A failure poisons the log.
func (l *Log) flushAllLocked() error {
	if l.poisonErr != nil {
		return l.poisonErr
	}
	if l.durableChanges == l.changeCount && !l.manifestDirty {
		return nil
	}
	if err := l.runFlushLocked(); err != nil {
		l.poisonLocked(err)
		return l.poisonErr
	}
	return nil
}

// runFlushLocked performs a flush. The caller has set l.flushing, or has exclusive access to the log.
func (l *Log) runFlushLocked() error {
	target := l.changeCount
	var one [1]dirtySegment
	dirty := one[:0]
	for _, s := range l.segs {
		if s.end != s.syncedEnd && !s.dropping {
			dirty = append(dirty, dirtySegment{s, s.end})
		}
	}
	last := uint64(0)
	hasLast := len(l.segs) > 0
	if hasLast {
		last = l.segs[len(l.segs)-1].lastKey
	}

	var m *manifest
	dirDirty, drops := l.dirDirty, 0
	if l.manifestDirty {
		for drops < len(l.segs) && l.segs[drops].dropping {
			drops++
		}
		m = l.manifestLocked(l.segs[drops:])
		l.manifestDirty = false
		l.dirDirty = false
	}
	l.wantFlush = false

	l.mu.Unlock()
	err := l.syncFiles(dirty, m, dirDirty)
	l.mu.Lock()
	if err != nil {
		return err
	}

	active := l.activeLocked()
	tooManyOpen := false
	for _, d := range dirty {
		// Update the moving average. One large sync counts only up to a limit.
		l.averageSyncBytes += (min(d.end-d.seg.syncedEnd, syncsAveraged*bulkSyncBytes) - l.averageSyncBytes) / syncsAveraged
		d.seg.syncedEnd = d.end
		if d.seg.end == d.end && !(l.writing && d.seg == active) {
			tooManyOpen = l.flusher.files.markSynced(&d.seg.file)
		}
	}
	if m != nil {
		l.manifestWrittenLocked(drops)
	}
	l.durableChanges = max(l.durableChanges, target)
	l.syncedKey = last
	l.hasSynced = hasLast
	l.stats.Flushes++
	if tooManyOpen {
		l.mu.Unlock()
		l.flusher.files.trim()
		l.mu.Lock()
	}
	return nil
}

// syncFiles does a flush's I/O. A manifest names only what is durable, so it
// comes last.
func (l *Log) syncFiles(dirty []dirtySegment, m *manifest, dirDirty bool) error {
	for _, d := range dirty {
		if err := l.flusher.files.sync(&d.seg.file); err != nil {
			return err
		}
	}

	if m == nil {
		return nil
	}
	if !l.hasDir { // only the running flush changes it
		if err := l.retryWhileExhausted(l.makeDir); err != nil {
			return err
		}
	}

	if dirDirty {
		if err := l.retryWhileExhausted(func() error { return l.syncDir(l.dir) }); err != nil {
			return err
		}
	}
	return l.retryWhileExhausted(func() error { return l.writeManifest(m) })
}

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

// replaceManifestLocked writes a manifest that leaves out the first drops
// segments, for an exclusive owner, releasing the lock meanwhile.
func (l *Log) replaceManifestLocked(m *manifest, drops int) error {
	dirDirty := l.dirDirty
	l.manifestDirty = false
	l.dirDirty = false
	l.mu.Unlock()
	err := l.syncFiles(nil, m, dirDirty)
	l.mu.Lock()
	if err != nil {
		l.poisonLocked(err)
		return l.poisonErr
	}
	l.manifestWrittenLocked(drops)
	return nil
}

// manifestWrittenLocked notes that the manifest is durable, and disposes of the first drops segments, which it does not
// name.
func (l *Log) manifestWrittenLocked(drops int) {
	l.hasDir = true
	l.hasManifest = true
	l.indexDue = true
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
		s.droppedAtHead = s.dropping
		l.segsToClose = append(l.segsToClose, s)
		inUse := s.activeReads != 0 || s.sentByKernel
		if l.spareFile == 0 && !inUse && !l.inMemory {
			l.spareFile, l.spareSince = s.fileNum, l.now()
		} else {
			l.filesToRemove = append(l.filesToRemove, s.fileNum)
		}
	}
	l.generation.Add(1)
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
		l.forgetIndexLocked(s.fileNum)
	}
	for _, num := range toRemove {
		l.forgetIndexLocked(num)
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
		l.log.Warn("wal: a file that is no longer needed stays", "file", name, "err", err)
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

// asyncSync is a SyncAsync that was not answered yet.
type asyncSync struct {
	target uint64
	done   func(synced uint64, err error)
}

// asyncQueue is a first-in first-out queue that reuses its array.
type asyncQueue struct {
	items []asyncSync
	head  int
}

func (q *asyncQueue) empty() bool       { return q.head == len(q.items) }
func (q *asyncQueue) first() *asyncSync { return &q.items[q.head] }

func (q *asyncQueue) push(s asyncSync) {
	if q.head > 0 && len(q.items) == cap(q.items) {
		n := copy(q.items, q.items[q.head:])
		clear(q.items[n:])
		q.items = q.items[:n]
		q.head = 0
	}
	q.items = append(q.items, s)
}

func (q *asyncQueue) pop() asyncSync {
	s := q.items[q.head]
	q.items[q.head] = asyncSync{}
	q.head++
	if q.head == len(q.items) {
		q.items = q.items[:0]
		q.head = 0
	}
	return s
}

// Kept reports whether everything appended so far would survive a kill of this process: the operating system has the
// bytes, in segments that the manifest lists. The flush after a roll adds the new segment to the manifest. Kept says
// nothing about a crash of the machine; see Sync.
func (l *Log) Kept() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.durableChanges >= l.lastRollChange
}

// KeepAsync calls done, as SyncAsync does, once Kept holds for all earlier appends or never will. It waits for the
// flush that lists the newest segment, and requests no other.
func (l *Log) KeepAsync(done func(synced uint64, err error)) {
	l.mu.Lock()
	l.asyncLocked(l.lastRollChange, done)
}

// Checkpoint syncs, and records in the manifest how far the log is durable. After a crash Open reads only the records
// after that point; damage before it is found by readers and by Check, as in a sealed segment. Checkpoint costs two
// more syncs than Sync, and does not block appends.
func (l *Log) Checkpoint() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.exclusive && !l.closed {
		l.writeCond.Wait()
	}
	if err := l.usableLocked(); err != nil || !l.needsCleanClose {
		return err
	}
	l.manifestDirty = true
	l.changeCount++
	return l.waitDurableLocked(l.changeCount)
}
