package wal

// Checkpoint syncs, and records in the manifest how far the log is durable. After a crash Open reads only the records
// after that point; damage before it is found by readers and by Check, as in a sealed segment. Checkpoint costs two
// more syncs than Sync, and does not block appends.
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
