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

const (
	// openFilesMax is how many files of a Flusher's logs stay open while nobody
	// uses them, unless SetOpenFilesMax said otherwise.
	openFilesMax = 512
	// Where all files that the process may have open are in use, whoever wants
	// another looks again so often, and fails then.
	fullPause    = time.Millisecond
	fullPauseMax = 2000
)

// A log holds the file that it appends to from the first byte on that is not synced:
// a failed write-back may be reported only to those who had the file open. So the
// file is synced before it may be closed.
const (
	holdNone    = iota
	holdResting // may be synced, closed, and taken from the log
	holdInUse   // an append is writing to it
)

// segFile is a segment's file, open or not. An open file is in one of its cache's
// rings: in held if the log holds it, else in idle if nobody has it pinned, else in
// none. But for those above hold, its fields are guarded by process.
type segFile struct {
	fs       vfs.FS
	name     string
	readOnly bool
	counted  bool // open, it takes a descriptor of the process
	hold     atomic.Int32

	f          vfs.File     // nil: not open
	pins       int          // the hold is one of them
	busy       bool         // being opened or closed
	doomed     bool         // close at the last unpin, for good
	err        error        // why its last bytes are not known to be synced
	syncLater  func() error // of a descriptors.LateSyncer that was closed unsynced
	prev, next *segFile
}

// process is what the caches of all Flushers share: the mutex that guards them, and the
// number of files that take a descriptor.
var process struct {
	sync.Mutex
	open   int
	caches map[*fileCache]int // by how many of these files each has
}

func init() {
	process.caches = map[*fileCache]int{}
	descriptors.GiveBack(func() bool {
		process.Lock()
		defer process.Unlock()
		return evictAnywhereLocked(nil)
	})
}

// descriptorsMax is how many files the logs of this process may have open together: half
// of what the system allows it now. The rest is for its sockets, and for the files that
// logs open for a moment.
func descriptorsMax() int { return descriptors.Limit() / 2 }

// fileCache keeps files open, the least recently used going first.
type fileCache struct {
	cond       sync.Cond // a file is no longer busy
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

// SetOpenFilesMax sets how many files the Flusher's logs keep open, 512 unless it
// is called; those in use or not yet synced come on top. To be called before the
// logs are opened. It must be at least 1. All logs of a process together never have more
// files open than half of what the system allows it (RLIMIT_NOFILE), whatever is set
// here: those not yet synced are synced then, and closed.
func (f *Flusher) SetOpenFilesMax(n int) {
	invariant.Check(n > 0, "wal: at most %d open files", n)
	process.Lock()
	defer process.Unlock()
	f.files.max = n
}

// FlusherStats is what a Flusher does now.
type FlusherStats struct {
	// OpenFiles is how many files its logs hold open.
	OpenFiles int
	// Workers is how many goroutines it has, and Idle how many of them wait.
	Workers, Idle int
}

// Stats returns what the Flusher does now.
func (f *Flusher) Stats() FlusherStats {
	process.Lock()
	open := f.files.open
	process.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	return FlusherStats{OpenFiles: open, Workers: f.mu.workers + f.mu.founders, Idle: f.mu.idle}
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

// waitLocked waits until nobody opens or closes the file.
func (c *fileCache) waitLocked(h *segFile) {
	for h.busy {
		c.cond.Wait()
	}
}

// pinLocked is pin for a file that is not busy; it lets go of the lock to open it.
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

// reserveLocked counts a file that is about to be opened, when others have made room.
func (c *fileCache) reserveLocked(h *segFile) error {
	for c.open >= c.max && c.evictLocked(false) {
	}
	for tries := 0; h.counted && process.open >= descriptorsMax(); {
		if evictAnywhereLocked(c) {
			continue
		}
		if tries++; tries > fullPauseMax {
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
	if !h.counted {
		return
	}
	process.open += n
	if process.caches[c] += n; process.caches[c] == 0 {
		delete(process.caches, c)
	}
}

// evictAnywhereLocked closes a file of any log, c's before others', and one that must be
// synced first only if there is no other. It reports whether there was one.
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

// evictLocked closes the file that nobody has used for longest, or one that a log holds,
// synced. It reports whether there was one; if so, it let go of the lock meanwhile.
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
		if h.pins == 1 && h.hold.CompareAndSwap(holdResting, holdNone) {
			h.unlink()
			h.pins = 0
			c.closeLocked(h, true)
			return true
		}
	}
	return false
}

// closeLocked closes a file that is in no ring, letting go of the lock meanwhile. That a
// sync failed is told to the log when it next writes to the file or syncs it.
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
	_ = f.Close() // synced, or of no more use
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

// unpin gives a pin back.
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
	case h.doomed:
		c.closeLocked(h, false)
	default:
		h.link(&c.idle)
	}
}

func (c *fileCache) trimLocked() {
	for c.open > c.max && c.evictLocked(false) {
	}
}

// trim closes what is too much after settle.
func (c *fileCache) trim() {
	process.Lock()
	defer process.Unlock()
	c.trimLocked()
}

// use returns a file to append to, and has the log hold it. Until rest nobody closes
// it; it costs no lock while the log holds the file already.
func (c *fileCache) use(h *segFile, flag int) (vfs.File, error) {
	if h.hold.CompareAndSwap(holdResting, holdInUse) {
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

// rest ends what use began. The log goes on holding the file.
func (h *segFile) rest() { h.hold.Store(holdResting) }

// settle ends the log's hold on a file whose every byte is synced, unless an append uses
// it. It closes nothing, so that it may be called under Log.mu, and reports whether
// trim is due.
func (c *fileCache) settle(h *segFile) bool {
	process.Lock()
	defer process.Unlock()
	if h.hold.CompareAndSwap(holdResting, holdNone) {
		h.unlink()
		if h.pins--; h.pins == 0 {
			h.link(&c.idle)
		}
	}
	return c.open > c.max
}

// sync makes durable what was appended to a file. One that is not open was synced
// before it was closed, or has left a function for it.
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
	h.doomed = true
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
