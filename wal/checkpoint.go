package wal

// Checkpoint is Sync, and notes in the manifest how far the log is durable. After a crash
// Open reads only the records behind that place; damage before it is found by readers and
// by Check, as in a sealed segment. It costs two more syncs, and appends go on meanwhile.
func (l *Log) Checkpoint() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.exclusive && !l.closed {
		l.writeCond.Wait()
	}
	if err := l.usableLocked(); err != nil || !l.unclean {
		return err
	}
	l.manifestDirty = true
	l.changes++
	return l.settleLocked(l.changes)
}
