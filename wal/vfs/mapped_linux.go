package vfs

import (
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
)

// This file implements the files of Mapped, which save the system call of a small write by storing into a shared memory
// mapping.

const (
	// windowBytes is how much of a file is mapped at a time.
	windowBytes = 1 << 20
	// storeBytesMax is the longest write that goes through the mapping. Each page costs a fault, so mapping pays off
	// only if several writes share a page.
	storeBytesMax = 1280
	// storeAfter is the number of small writes after a Sync that still use a system call, because the first store after
	// each Sync causes a page fault.
	storeAfter = 16
)

// mappedFile copies small writes within the file's size into a mapping. If that fails, it repeats the write with a
// system call, which reports the cause.
type mappedFile struct {
	osFile
	smallWrites atomic.Int32 // writes since the last Sync, up to storeAfter

	mu struct {
		sync.Mutex
		window   []byte // nil: none
		base     int64  // file offset of window
		size     int64  // a lower bound of the file's size
		disabled bool   // closed, or mapping has failed
	}
}

func mapWrites(f osFile) File { return &mappedFile{osFile: f} }

func (f *mappedFile) WriteAt(p []byte, off int64) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if eligible := len(p) <= storeBytesMax && off >= 0 && !f.mu.disabled; eligible {
		if f.smallWrites.Load() < storeAfter {
			f.smallWrites.Add(1)
		} else if f.storeLocked(p, off) {
			return len(p), nil
		}
	}
	n, err := f.osFile.WriteAt(p, off)
	if n > 0 {
		f.mu.size = max(f.mu.size, off+int64(n))
	}
	return n, err
}

// storeLocked reports whether it has written p through the mapping.
func (f *mappedFile) storeLocked(p []byte, off int64) bool {
	at, n := off%windowBytes, int64(len(p))
	if base := off - at; f.mu.window == nil || f.mu.base != base {
		if err := f.mapLocked(base); err != nil {
			f.mu.disabled = true
			return false
		}
	}
	// A store can neither cross the end of the window nor extend the file.
	if at+n > windowBytes || off > f.mu.size-n {
		return false
	}
	stored := store(f.mu.window[at:], p)
	f.mu.disabled = !stored
	return stored
}

// store copies into a mapping. It returns false after a fault: an I/O error, a full disk, or a file that another
// process has truncated.
func store(dst, src []byte) (ok bool) {
	oldSetting := debug.SetPanicOnFault(true)
	defer func() {
		debug.SetPanicOnFault(oldSetting)
		ok = recover() == nil
	}()
	copy(dst, src)
	return true
}

func (f *mappedFile) mapLocked(base int64) (err error) {
	f.unmapLocked()
	if f.mu.size, err = f.Size(); err != nil {
		return err
	}
	f.mu.base = base
	return control(f.File, "mmap", func(fd int) (err error) {
		f.mu.window, err = syscall.Mmap(fd, base, windowBytes, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
		return err
	})
}

func (f *mappedFile) unmapLocked() {
	if f.mu.window != nil {
		_ = syscall.Munmap(f.mu.window) // fails only for an invalid mapping
		f.mu.window = nil
	}
}

// Sync covers the mapping too: its pages are those of the page cache.
func (f *mappedFile) Sync() error {
	f.smallWrites.Store(0)
	return f.osFile.Sync()
}

func (f *mappedFile) Truncate(size int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unmapLocked() // the next mapping asks for the size
	return f.osFile.Truncate(size)
}

// DropCache implements CacheDropper. It unmaps first, because the kernel does not evict mapped pages.
func (f *mappedFile) DropCache() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unmapLocked()
	return f.osFile.DropCache()
}

func (f *mappedFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unmapLocked()
	f.mu.disabled = true
	return f.osFile.Close()
}
