package partition

import "github.com/vivarium-go/vivarium/wal"

// shut closes the partition to all calls, and waits for the work under way, so that the caller is its only user. It
// returns the log, or nil if that was not open. ok is false if the partition was shut before.
func (p *Partition) shut() (l *wal.Log, ok bool) {
	if !p.markClosed() {
		return nil, false
	}
	p.compactMu.lock() // a running compaction notices the close and gives up
	defer p.compactMu.unlock()
	p.openMu.lock() // waits for a goroutine that is opening the log
	defer p.openMu.unlock()
	p.damageMu.lock()
	defer p.damageMu.unlock()
	closeCursors(p.takeCursors())
	return p.log.Load(), true
}

// markClosed waits for the changes under way, and keeps new ones from beginning. It returns false if it was called
// before.
func (p *Partition) markClosed() bool {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	p.changeMu.lock()
	defer p.changeMu.unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	ended := p.mu.closed
	p.mu.closed = true
	return !ended
}

// Close syncs and closes the log, leaves a checkpoint and marks the directory as
// cleanly closed. After a failed write or sync it does neither, and returns the
// failure. A second Close returns nil.
func (p *Partition) Close() error {
	failed := p.Err()
	l, ok := p.shut()
	if !ok {
		return nil
	}
	if l != nil {
		if err := l.Close(); err != nil && failed == nil {
			failed = err
		}
	}

	if failed != nil || !p.dirty.Load() {
		return failed
	}
	// Nobody changes the state any more.
	st := p.state()
	if p.checkpoints.newest != st.end || p.sinceCheckpoint > 0 {
		if err := p.checkpoints.write(st.encode(), st.end); err != nil {
			return err
		}
	}

	m := p.meta
	m.dirty, m.end, m.logStart = false, st.end, p.logStart.Load()
	return p.writeMeta(m)
}

// Abort closes the log without the marks of a clean close, as a kill would leave it. It is also for a partition whose
// disk has failed. It may be called again.
func (p *Partition) Abort() {
	if l, ok := p.shut(); ok && l != nil {
		_ = l.Close()
	}
}

// Delete closes the partition and removes its directory.
func (p *Partition) Delete() error {
	p.Abort()
	if !p.exists {
		return nil
	}
	return Remove(p.cfg.FS, p.cfg.Dir)
}
