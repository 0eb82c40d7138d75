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
//   - A hold lasts from an append until the file is synced (use, endUse, releaseHold). If descriptors run out, the
//     cache syncs the file and ends the hold itself.

const (
	// openFilesMax is the default for Flusher.SetOpenFilesMax.
	openFilesMax = 512
	// When every descriptor that logs may use is busy, an open retries fullPauseMax times, fullPause apart, then fails.
	fullPause    = time.Millisecond
	fullPauseMax = 2000
)

// A log holds the file that it appends to for as long as the file has unsynced bytes, because the kernel may report a
// failed write-back only to descriptors that were open at the time. A held file is synced before it is closed.
const (
	holdNone  = iota
	holdIdle  // the cache may sync and close the file, which ends the hold
	holdInUse // an append is writing to it
)

// segFile is a segment's file, open or not. An open file is in its cache's held ring if the log holds it, else in the
// idle ring if it is not pinned, else in no ring. The fields after hold are guarded by process.
type segFile struct {
	fs             vfs.FS
	name           string
	readOnly       bool
	usesDescriptor bool // takes a descriptor of the process while it is open
	hold           atomic.Int32

	f            vfs.File     // nil: not open
	pins         int          // the hold counts as one
	busy         bool         // being opened or closed
	closeOnUnpin bool         // close for good at the last unpin
	err          error        // why the last bytes may not be synced
	syncLater    func() error // of a descriptors.LateSyncer that was closed unsynced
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
	descriptors.GiveBack(func() bool {
		process.Lock()
		defer process.Unlock()
		return evictAnywhereLocked(nil)
	})
}

// fileCache is an LRU cache of open segment files.
type fileCache struct {
	cond       sync.Cond // signalled when a file is no longer busy
	open       int       // files, those being opened or closed included
	max        int
	idle, held segFile // rings: next is the newest
}

func (c *fileCache) init() {
	c.cond.L = &process
	c.max = openFilesMax
	c.idle.prev, c.idle.next = &c.idle, &c.idle
	c.held.prev, c.held.next = &c.held, &c.held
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
	return FlusherStats{OpenFiles: open, Workers: f.mu.workers + f.mu.newLogWorkers, Idle: f.mu.idle}
}

func (h *segFile) link(ring *segFile) {
	h.prev, h.next = ring, ring.next
	h.prev.next, h.next.prev = h, h
}

func (h *segFile) unlink() {
	h.prev.next, h.next.prev = h.next, h.prev
	h.prev, h.next = nil, nil
}

// pin opens the file if need be and keeps it open until unpin.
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
			h.unlink()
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
	for c.open >= c.max && c.evictLocked(false) {
	}
	for tries := 0; h.usesDescriptor && process.open >= descriptors.FilesMax(); {
		if evictAnywhereLocked(c) {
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
// and among equals those of c.
func evictAnywhereLocked(c *fileCache) bool {
	for _, unsynced := range []bool{false, true} {
		if c != nil && c.evictLocked(unsynced) {
			return true
		}
		for other := range process.caches {
			if other.evictLocked(unsynced) {
				return true
			}
		}
	}
	return false
}

// evictLocked closes the least recently used idle file or, if unsynced is set, syncs and closes a held one. It reports
// whether it found a file; if so, it has released the lock meanwhile.
func (c *fileCache) evictLocked(unsynced bool) bool {
	if !unsynced {
		h := c.idle.prev
		if h == &c.idle {
			return false
		}
		h.unlink()
		c.closeLocked(h, false)
		return true
	}

	for h := c.held.prev; h != &c.held; h = h.prev {
		if h.pins == 1 && h.hold.CompareAndSwap(holdIdle, holdNone) {
			h.unlink()
			h.pins = 0
			c.closeLocked(h, true)
			return true
		}
	}
	return false
}

// closeLocked closes a file that is in no ring, releasing the lock meanwhile. The log learns of a failed sync when it
// next writes to the file or syncs it.
func (c *fileCache) closeLocked(h *segFile, sync bool) {
	f := h.f
	h.f, h.busy = nil, true
	process.Unlock()
	var err error
	var later func() error
	if late, ok := f.(descriptors.LateSyncer); ok && sync {
		later = late.SyncLater()
	}

	if sync && later == nil {
		err = f.Sync()
	}
	_ = f.Close() // the file is synced or no longer needed
	process.Lock()
	if err != nil {
		h.err = &unsyncedError{err}
	}

	if later != nil {
		h.syncLater = later
	}
	h.busy = false
	c.countLocked(h, -1)
	c.cond.Broadcast()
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
	switch {
	case h.pins > 0:
	case h.closeOnUnpin:
		c.closeLocked(h, false)
	default:
		h.link(&c.idle)
	}
}

func (c *fileCache) trimLocked() {
	for c.open > c.max && c.evictLocked(false) {
	}
}

// trim closes the idle files that exceed the limit after releaseHold.
func (c *fileCache) trim() {
	process.Lock()
	defer process.Unlock()
	c.trimLocked()
}

// use returns the file for appending and makes the log hold it. The file stays open until endUse. use takes no lock if
// the log already holds the file.
func (c *fileCache) use(h *segFile, flag int) (vfs.File, error) {
	if h.hold.CompareAndSwap(holdIdle, holdInUse) {
		return h.f, nil
	}
	process.Lock()
	defer process.Unlock()
	c.waitLocked(h)
	if h.err != nil {
		return nil, h.err
	}

	f, err := c.pinLocked(h, flag)
	if err != nil {
		return nil, err
	}
	h.link(&c.held)
	h.hold.Store(holdInUse)
	return f, nil
}

// endUse ends a use. The log still holds the file.
func (h *segFile) endUse() { h.hold.Store(holdIdle) }

// releaseHold ends the log's hold on a fully synced file, unless an append is using it. It closes nothing, so it may be
// called under Log.mu. It reports whether the caller should call trim.
func (c *fileCache) releaseHold(h *segFile) bool {
	process.Lock()
	defer process.Unlock()
	if h.hold.CompareAndSwap(holdIdle, holdNone) {
		h.unlink()
		h.pins--
		if h.pins == 0 {
			h.link(&c.idle)
		}
	}
	return c.open > c.max
}

// sync makes a file's appended bytes durable. A file that is not open was synced before it was closed, or has syncLater
// set.
func (c *fileCache) sync(h *segFile) error {
	process.Lock()
	defer process.Unlock()
	c.waitLocked(h)
	if later := h.syncLater; later != nil && h.err == nil && h.f == nil {
		process.Unlock()
		defer process.Lock()
		return later()
	}

	if h.err != nil || h.f == nil {
		return h.err
	}
	f, err := c.pinLocked(h, 0)
	if err != nil {
		return err
	}
	process.Unlock()
	err = f.Sync()
	process.Lock()
	c.unpinLocked(h)
	return err
}

// drop ends the log's hold on the file, and closes it for good now or at the last unpin.
func (c *fileCache) drop(h *segFile) {
	process.Lock()
	defer process.Unlock()
	c.waitLocked(h)
	h.closeOnUnpin = true
	if h.hold.Swap(holdNone) != holdNone {
		h.unlink()
		h.pins--
	} else if h.pins == 0 && h.f != nil {
		h.unlink()
	}
	if h.pins == 0 && h.f != nil {
		c.closeLocked(h, false)
	}
}
