// Package unsynced is a simulated disk that counts the bytes which a sync has to wait for (R32). It assumes the worst
// disk: one on which a sync of any file waits for the unsynced bytes of all files. The package also has ways to lose
// unsynced bytes: by a failed sync, and by a power cut.
package unsynced

import (
	"sync"
	"testing"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Disk is a disk in memory that counts its unsynced bytes. It is safe for concurrent use.
type Disk struct {
	// FS is the disk's file system.
	FS vfs.FS

	mu struct {
		sync.Mutex
		unsynced      map[string]int // by file
		written, peak int            // since Reset
	}
}

// NewDisk returns an empty disk.
func NewDisk() *Disk {
	d := &Disk{}
	d.mu.unsynced = map[string]int{}
	d.FS = vfs.Inject(vfs.NewMem(), d.count)
	return d
}

func (d *Disk) count(op vfs.Op) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch op.Kind {
	case vfs.OpSync, vfs.OpRemove:
		delete(d.mu.unsynced, op.Name)
	case vfs.OpWrite:
		d.mu.written += op.Len
		d.mu.unsynced[op.Name] += op.Len
		total := 0
		for _, bytes := range d.mu.unsynced {
			total += bytes
		}
		d.mu.peak = max(d.mu.peak, total)
	}
	return nil
}

// Reset begins a new measurement. Bytes that are unsynced by now still count towards its peak.
func (d *Disk) Reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.written = 0
	d.mu.peak = 0
}

// slackBytes allows for headers, and for index files, which are never synced.
const slackBytes = 64 << 10

// RequireAtMost fails the test if more than about limit bytes were ever unsynced. It also fails if less than twice the
// limit was written, which would prove nothing.
func (d *Disk) RequireAtMost(tb testing.TB, limit int) {
	tb.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.written < 2*limit {
		tb.Fatalf("only %d bytes were written, too few to test a limit of %d", d.mu.written, limit)
	}
	if d.mu.peak > limit+slackBytes {
		tb.Fatalf("a sync had to wait for %d of %d written bytes, and the limit is %d", d.mu.peak, d.mu.written, limit)
	}
}
