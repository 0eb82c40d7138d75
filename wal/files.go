package wal

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/invariant"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A process may have more segments than file descriptors, so each Flusher has a cache that opens segment files on
// demand and closes the least recently used. Two things keep a file open:
//
//   - A pin lasts for one operation, such as a read (pin, unpin). The cache never closes a file during that operation.
//   - Unsynced appends keep the file open until a sync (beginWrite, endWrite, markSynced). If descriptors run out, the
//     cache itself syncs the file and closes it.

const (
	// openFilesMax is the default for Flusher.SetOpenFilesMax.
	openFilesMax = 512
	// When every descriptor that logs may use is busy, an open retries fullPauseMax times, fullPause apart, then fails.
	fullPause    = time.Millisecond
	fullPauseMax = 2000
)

// The values of segFile.writeState. A file stays open for as long as it has unsynced bytes, because the kernel may
// report a failed write-back only to descriptors that were open at the time.
const (
	fileSynced   = iota
	fileUnsynced // the cache may sync and close the file
	fileWriting  // an append is writing to it
)

// syncMode says whether an operation on a file also syncs the file.
type syncMode bool

const (
	withSync    syncMode = true
	withoutSync syncMode = false
)

// segFile is a segment's file, open or not. An open file is in its cache's unsynced ring if it has unsynced appends,
// else in the idle ring if it is not pinned, else in no ring. The mutex of process guards the fields after writeState.
type segFile struct {
	fs             vfs.FS
	name           string
	readOnly       bool
	usesDescriptor bool // takes a descriptor of the process while it is open
	writeState     atomic.Int32

	f            vfs.File     // nil: not open
	pins         int          // being in the unsynced ring counts as one
	busy         bool         // being opened or closed
	syncing      bool         // fileCache.sync is running
	closeOnUnpin bool         // close for good at the last unpin
	syncErr      error        // a sync has failed; later writes and syncs return this error
	syncLater    func() error // syncs a file that was evicted without a sync; see descriptors.LateSyncer
	prev, next   *segFile
}

// process is shared by the caches of all Flushers: their mutex, and the number of files that take a descriptor.
var process struct {
	sync.Mutex
	open   int
	caches map[*fileCache]int // how many of those files each cache has
}

func init() {
	process.caches = map[*fileCache]int{}
	// Other code that runs out of descriptors may have a cached file closed.
	descriptors.GiveBack(func() bool {
		process.Lock()
		defer process.Unlock()
		return evictAnywhereLocked(nil)
	})
}

// fileCache is an LRU cache of open segment files.
type fileCache struct {
	cond           sync.Cond // signalled when a file is no longer busy, or no longer syncing
	open           int       // files, those being opened or closed included
	max            int
	idle, unsynced segFile // sentinels of two circular lists: next is the newest file, prev the oldest
}

func (c *fileCache) init() {
	c.cond.L = &process
	c.max = openFilesMax
	c.idle.prev = &c.idle
	c.idle.next = &c.idle
	c.unsynced.prev = &c.unsynced
	c.unsynced.next = &c.unsynced
}

// SetOpenFilesMax sets how many files the Flusher's logs keep open; the default is 512. Files that are in use or not
// yet synced may exceed it. n must be at least 1. Call it before opening the logs.
//
// Whatever is set here, all logs of a process together never use more than half of its descriptor limit
// (RLIMIT_NOFILE): at that point unsynced files are synced and closed.
func (f *Flusher) SetOpenFilesMax(n int) {
	invariant.Check(n > 0, "wal: at most %d open files", n)
	process.Lock()
	defer process.Unlock()
	f.files.max = n
}

// FlusherStats describes a Flusher's current use of resources.
type FlusherStats struct {
	// OpenFiles is how many files its logs hold open.
	OpenFiles int
	// Workers is the number of the Flusher's goroutines; Idle of them are waiting for work.
	Workers, Idle int
}

// Stats returns the Flusher's current use of resources.
func (f *Flusher) Stats() FlusherStats {
	process.Lock()
	open := f.files.open
	process.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	return FlusherStats{OpenFiles: open, Workers: f.mu.workers + f.mu.newLogs.workers + f.mu.long.workers, Idle: f.mu.idle}
}

func (h *segFile) link(ring *segFile) {
	h.prev = ring
	h.next = ring.next
	h.prev.next = h
	h.next.prev = h
}

func (h *segFile) unlink() {
	h.prev.next = h.next
	h.next.prev = h.prev
	h.prev = nil
	h.next = nil
}

// openExisting is the flag with which pin and beginWrite create no file.
const openExisting = 0

// pin opens the file if need be, and keeps it open until unpin. flag holds extra flags for opening, such as O_CREATE.
func (c *fileCache) pin(h *segFile, flag int) (vfs.File, error) {
	process.Lock()
	defer process.Unlock()
	c.waitLocked(h)
	return c.pinLocked(h, flag)
}

// waitLocked waits until the file is not being opened or closed.
func (c *fileCache) waitLocked(h *segFile) {
	for h.busy {
		c.cond.Wait()
	}
}

// pinLocked is pin for a file that is not busy. It releases the lock while it opens the file.
func (c *fileCache) pinLocked(h *segFile, flag int) (vfs.File, error) {
	if h.f != nil {
		if h.pins == 0 {
			h.unlink() // from the idle ring
		}
		h.pins++
		return h.f, nil
	}

	h.busy = true
	f, err := c.openLocked(h, flag)
	h.busy = false
	c.cond.Broadcast()
	if err != nil {
		return nil, err
	}
	h.f = f
	h.pins++
	return f, nil
}

func (c *fileCache) openLocked(h *segFile, flag int) (vfs.File, error) {
	if err := c.reserveLocked(h); err != nil {
		return nil, err
	}
	if h.readOnly {
		flag |= os.O_RDONLY
	} else {
		flag |= os.O_RDWR
	}
	process.Unlock()
	f, err := h.fs.OpenFile(h.name, flag, 0o600)
	process.Lock()
	if err != nil {
		c.countLocked(h, -1)
	}
	return f, err
}

// reserveLocked counts a file that is about to be opened, first evicting others to stay within the limits.
func (c *fileCache) reserveLocked(h *segFile) error {
	for c.open >= c.max {
		if evicted := c.evictIdleLocked(); !evicted {
			break // files that are in use may exceed the cache's own limit, but not that of the process
		}
	}
	for tries := 0; h.usesDescriptor && process.open >= descriptors.FilesMax(); {
		if evicted := evictAnywhereLocked(c); evicted {
			continue
		}
		tries++
		if tries > fullPauseMax {
			return fmt.Errorf("open %s: all %d files that logs may have open are in use: %w", h.name, process.open, syscall.EMFILE)
		}
		process.Unlock()
		time.Sleep(fullPause)
		process.Lock()
	}
	c.countLocked(h, 1)
	return nil
}

func (c *fileCache) countLocked(h *segFile, n int) {
	c.open += n
	if !h.usesDescriptor {
		return
	}
	process.open += n
	process.caches[c] += n
	if process.caches[c] == 0 {
		delete(process.caches, c)
	}
}

// evictAnywhereLocked closes one file of any log, and reports whether it found one. It prefers files that need no sync,
// and among equals the files of c, which may be nil.
func evictAnywhereLocked(c *fileCache) bool {
	for _, evict := range []func(*fileCache) bool{(*fileCache).evictIdleLocked, (*fileCache).evictUnsyncedLocked} {
		if c != nil && evict(c) {
			return true
		}
		for other := range process.caches {
			if evict(other) {
				return true
			}
		}
	}
	return false
}

// evictIdleLocked closes the least recently used idle file. It reports whether it found a file; if so, it has released
// the lock meanwhile.
func (c *fileCache) evictIdleLocked() bool {
	h := c.idle.prev
	if h == &c.idle {
		return false
	}
	h.unlink()
	c.closeLocked(h, withoutSync)
	return true
}

// evictUnsyncedLocked is like evictIdleLocked, but syncs and closes the oldest unsynced file that is not in use.
func (c *fileCache) evictUnsyncedLocked() bool {
	for h := c.unsynced.prev; h != &c.unsynced; h = h.prev {
		// The one pin is that of the unsynced ring.
		if h.pins == 1 && h.writeState.CompareAndSwap(fileUnsynced, fileSynced) {
			h.unlink()
			h.pins = 0
			c.closeLocked(h, withSync)
			return true
		}
	}
	return false
}

// closeLocked closes a file that is in no ring, releasing the lock meanwhile. The log learns of a failed sync when it
// next writes to the file or syncs it.
func (c *fileCache) closeLocked(h *segFile, mode syncMode) {
	f := h.f
	h.f = nil
	h.busy = true
	process.Unlock()
	var err error
	var later func() error
	if mode == withSync {
		later, err = syncNowOrLater(f)
	}
	_ = f.Close() // the file is synced or no longer needed
	process.Lock()
	if err != nil {
		h.syncErr = &unsyncedError{err}
	}

	if later != nil {
		h.syncLater = later
	}
	h.busy = false
	c.countLocked(h, -1)
	c.cond.Broadcast()
}

// syncNowOrLater syncs a file that is about to be closed, unless the file offers a function that syncs it afterwards.
func syncNowOrLater(f vfs.File) (later func() error, err error) {
	if late, ok := f.(descriptors.LateSyncer); ok {
		if later := late.SyncLater(); later != nil {
			return later, nil
		}
	}
	return nil, f.Sync()
}

// unpin releases a pin.
func (c *fileCache) unpin(h *segFile) {
	process.Lock()
	defer process.Unlock()
	c.unpinLocked(h)
	c.trimLocked()
}

func (c *fileCache) unpinLocked(h *segFile) {
	h.pins--
	if h.pins > 0 {
		return
	}
	if h.closeOnUnpin {
		c.closeLocked(h, withoutSync)
		return
	}
	h.link(&c.idle)
}

func (c *fileCache) trimLocked() {
	for c.open > c.max {
		if evicted := c.evictIdleLocked(); !evicted {
			return
		}
	}
}

// trim closes the idle files that exceed the limit after markSynced.
func (c *fileCache) trim() {
	process.Lock()
	defer process.Unlock()
	c.trimLocked()
}

// beginWrite returns the file for appending, and marks it as unsynced. The cache does not close the file before
// endWrite. If the file is already unsynced, beginWrite takes no lock.
func (c *fileCache) beginWrite(h *segFile, flag int) (vfs.File, error) {
	if h.writeState.CompareAndSwap(fileUnsynced, fileWriting) {
		return h.f, nil
	}
	process.Lock()
	defer process.Unlock()
	c.waitLocked(h)
	if h.syncErr != nil {
		return nil, h.syncErr
	}

	f, err := c.pinLocked(h, flag)
	if err != nil {
		return nil, err
	}
	h.link(&c.unsynced)
	h.writeState.Store(fileWriting)
	return f, nil
}

// endWrite ends an append. The file counts as unsynced until markSynced.
func (h *segFile) endWrite() { h.writeState.Store(fileUnsynced) }

// markSynced lets the cache close a fully synced file, unless an append is writing to it. It closes nothing itself, so
// it may be called under Log.mu. It reports whether the caller should call trim.
func (c *fileCache) markSynced(h *segFile) (overLimit bool) {
	process.Lock()
	defer process.Unlock()
	if h.writeState.CompareAndSwap(fileUnsynced, fileSynced) {
		h.unlink()
		h.pins--
		if h.pins == 0 {
			h.link(&c.idle)
		}
	}
	return c.open > c.max
}

// sync makes a file's appended bytes durable. A file that is not open was synced before it was closed, or has syncLater
// set. Syncs of one file take turns and remember a failure, because the kernel reports it to only one of them.
func (c *fileCache) sync(h *segFile) error {
	process.Lock()
	defer process.Unlock()
	for h.busy || h.syncing {
		c.cond.Wait()
	}
	if h.syncErr != nil {
		return h.syncErr
	}
	if h.f == nil {
		later := h.syncLater
		if later == nil {
			return nil
		}
		process.Unlock()
		defer process.Lock()
		return later()
	}

	f, err := c.pinLocked(h, openExisting)
	if err != nil {
		return err
	}
	h.syncing = true
	process.Unlock()
	err = f.Sync()
	process.Lock()
	if err != nil {
		h.syncErr = &unsyncedError{err}
	}
	h.syncing = false
	c.cond.Broadcast()
	c.unpinLocked(h)
	return h.syncErr
}

// closeForGood closes the file without a sync, now or at the last unpin.
func (c *fileCache) closeForGood(h *segFile) {
	process.Lock()
	defer process.Unlock()
	c.waitLocked(h)
	h.closeOnUnpin = true
	wasUnsynced := h.writeState.Swap(fileSynced) != fileSynced
	if wasUnsynced {
		h.unlink() // from the unsynced ring, which held a pin
		h.pins--
	} else if h.pins == 0 && h.f != nil {
		h.unlink() // from the idle ring
	}
	if h.pins == 0 && h.f != nil {
		c.closeLocked(h, withoutSync)
	}
}
