package dircheck

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// overlay is a view of a disk that keeps writes to existing files in memory. A replay of the redo log makes no other
// changes. So a tool that only reads can replay it here, and then sees the logs as the next start will.
type overlay struct {
	vfs.FS

	mu     sync.Mutex
	writes map[string][]overlayWrite // by the files' absolute names
}

type overlayWrite struct {
	off  int64
	data []byte
}

func newOverlay(disk vfs.FS) *overlay { return &overlay{FS: disk, writes: map[string][]overlayWrite{}} }

func (o *overlay) SyncDir(string) error { return nil }

func (o *overlay) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := o.FS.OpenFile(name, flag&^os.O_RDWR, perm)
	if err != nil {
		return nil, err
	}
	return &overlayFile{File: f, overlay: o, name: filepath.Clean(vfs.Abs(o.FS, name))}, nil
}

type overlayFile struct {
	vfs.File
	overlay *overlay
	name    string
}

func (f *overlayFile) writes() []overlayWrite {
	f.overlay.mu.Lock()
	defer f.overlay.mu.Unlock()
	return f.overlay.writes[f.name]
}

func (f *overlayFile) Sync() error { return nil }

func (f *overlayFile) WriteAt(p []byte, off int64) (int, error) {
	f.overlay.mu.Lock()
	defer f.overlay.mu.Unlock()
	f.overlay.writes[f.name] = append(f.overlay.writes[f.name], overlayWrite{off, append([]byte(nil), p...)})
	return len(p), nil
}

func (f *overlayFile) Size() (int64, error) {
	size, err := f.File.Size()
	for _, w := range f.writes() {
		size = max(size, w.off+int64(len(w.data)))
	}
	return size, err
}

func (f *overlayFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(p, off)
	if err != nil && err != io.EOF {
		return n, err
	}
	clear(p[n:])
	for _, w := range f.writes() {
		from := max(w.off, off)
		end := min(w.off+int64(len(w.data)), off+int64(len(p)))
		if from < end {
			copy(p[from-off:end-off], w.data[from-w.off:])
		}
		n = int(max(int64(n), end-off))
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}
