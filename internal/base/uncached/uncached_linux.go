package uncached

import (
	"errors"
	"io"
	"os"
	"syscall"
	"unsafe"
)

// blockBytes is the alignment of a direct read's offset, length and buffer.
const blockBytes = 4096

// Reader switches f to direct I/O, and returns a reader for one goroutine. Nobody else may use f, except to close it.
func Reader(f *os.File) io.ReaderAt {
	if setDirect(f, true) != nil {
		return f
	}
	return &reader{f: f}
}

type reader struct {
	f      *os.File
	blocks []byte // aligned
	cached bool   // the file system has refused a direct read
}

// ReadAt reads the blocks that contain p, and copies from them.
func (r *reader) ReadAt(p []byte, off int64) (int, error) {
	if r.cached {
		return r.f.ReadAt(p, off)
	}
	skip := int(off % blockBytes)
	size := (skip + len(p) + blockBytes - 1) / blockBytes * blockBytes
	if len(r.blocks) < size {
		buf := make([]byte, size+blockBytes)
		misalignment := int(uintptr(unsafe.Pointer(&buf[0])) % blockBytes)
		r.blocks = buf[blockBytes-misalignment:][:size]
	}

	got, err := r.f.ReadAt(r.blocks[:size], off-int64(skip))
	n := copy(p, r.blocks[min(skip, got):got])
	if n == len(p) {
		return n, nil
	}
	if !errors.Is(err, syscall.EINVAL) {
		return n, err
	}

	// The file system refuses direct reads, or os.File has continued a short read at an unaligned offset.
	if setDirect(r.f, false) != nil {
		return n, err
	}
	r.cached = true
	return r.f.ReadAt(p, off)
}

func setDirect(f *os.File, on bool) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var flags uintptr
	if on {
		flags = syscall.O_DIRECT
	}

	var errno syscall.Errno
	if err := conn.Control(func(fd uintptr) { _, _, errno = syscall.Syscall(syscall.SYS_FCNTL, fd, syscall.F_SETFL, flags) }); err != nil {
		return err
	}
	if errno != 0 {
		return errno
	}
	return nil
}
