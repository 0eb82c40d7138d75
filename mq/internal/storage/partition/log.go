package partition

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Cold reports whether an append of size bytes would first wait for several syncs. That holds for the first append
// since the partition was created or closed cleanly, and for one that makes a packed partition too large.
func (p *Partition) Cold(size int) bool { return !p.dirty.Load() || p.packed.Load().Outgrows(size) }

// Warm does the preparation that Cold announces. If it fails, the append reports the failure.
func (p *Partition) Warm(size int) {
	p.changeMu.lock()
	defer p.changeMu.unlock()
	if p.usable() != nil {
		return
	}
	if _, err := p.prepareWrite(size); err != nil {
		_ = p.refuse(err)
	}
}

// Create gives the partition its files, which it otherwise gets with its first batch.
func (p *Partition) Create() error { return p.markDirty() }

// markDirty marks the partition as not cleanly closed, unless it has that mark.
func (p *Partition) markDirty() error {
	p.changeMu.lock()
	defer p.changeMu.unlock()
	_, err := p.prepareWrite(0)
	return err
}

// prepareWrite returns the log, ready for a change that appends size bytes. It creates the directory if there is none,
// and marks it as not cleanly closed. The caller holds changeMu.
func (p *Partition) prepareWrite(size int) (*wal.Log, error) {
	if !p.exists {
		packed, err := p.cfg.Pack.Add(p.cfg.Dir, size)
		if err != nil {
			return nil, err
		}
		p.packed.Store(packed)
		if err := vfs.MakeDir(p.cfg.FS, p.cfg.Dir); err != nil {
			return nil, err
		}
		p.fresh = true
	}

	if !p.dirty.Load() {
		m := p.meta
		m.dirty, m.logStart = true, p.logStart.Load()
		if err := p.writeMeta(m); err != nil {
			return nil, err
		}
		p.exists = true
		p.dirty.Store(true)
	}

	if packed := p.packed.Load(); packed.Outgrows(size) {
		if err := packed.Unpack(); err != nil {
			return nil, err
		}
	}

	l, err := p.wal()
	if err != nil {
		return nil, err
	}
	if leo := p.leo.Load(); p.fresh && leo > 0 {
		if err := l.Reset(uint64(leo)); err != nil {
			return nil, err
		}
	}
	p.fresh = false
	return l, nil
}

// wal returns the log, opening it when first needed.
func (p *Partition) wal() (*wal.Log, error) {
	if l := p.log.Load(); l != nil {
		return l, nil
	}
	p.openMu.lock()
	defer p.openMu.unlock()
	if l := p.log.Load(); l != nil {
		return l, nil
	}
	if p.isClosed() {
		return nil, ErrClosed
	}
	l, err := p.openLog(&p.cfg)
	p.log.Store(l)
	return l, err
}

// preallocateBytes bounds how many zeros a log writes ahead of its records at a time. It is small because the append
// that writes them waits for their sync, and evenly loaded partitions all do so at about the same time.
const preallocateBytes = 256 << 10

// openLog opens the log in the place that at names.
func (p *Partition) openLog(at *Config) (*wal.Log, error) {
	cfg := wal.Config{FS: at.FS, SegmentBytes: p.segmentBytes(p.settings.Load()), Flusher: at.Flusher, Logger: p.cfg.Logger, NoLock: true}
	cfg.Clock = p.cfg.Clock
	if !p.inMemory {
		cfg.PreallocateBytes = preallocateBytes
	}
	l, err := wal.Open(filepath.Join(at.Dir, logDir), cfg)
	if err != nil {
		return nil, err
	}
	if err := p.verify(l); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// verify compares a newly opened log with the state that was loaded from a checkpoint. During recover there is no such
// state yet.
func (p *Partition) verify(l *wal.Log) error {
	p.mu.Lock()
	st := p.mu.st
	base, end := st.lastBase, st.end
	p.mu.Unlock()
	if base < 0 {
		return nil
	}
	if last, ok := l.Last(); !ok || last != uint64(base) {
		return fmt.Errorf("%w: closed cleanly with a last batch at %d and log end %d, but the log's last batch is at %d",
			ErrCorrupt, base, end, last)
	}
	return nil
}

// memorySegmentBytes bounds the segments of a log in memory. Retention frees whole segments only, and memory is scarcer
// than disk space.
const memorySegmentBytes = 4 << 20

// segmentBytes is the size of a segment that the settings ask for.
func (p *Partition) segmentBytes(s *Settings) int64 {
	n := s.SegmentBytes
	if p.inMemory && (n == 0 || n > memorySegmentBytes) {
		n = memorySegmentBytes
	}
	return n
}
