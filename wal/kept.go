package wal

// Kept reports whether everything appended so far would survive a kill of this process: the operating system has the
// bytes, in segments that the manifest lists. The flush after a roll adds the new segment to the manifest. Kept says
// nothing about a crash of the machine; see Sync.
func (l *Log) Kept() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.settled >= l.rolled
}

// KeepAsync calls done, as SyncAsync does, once Kept holds for all earlier appends or never will. It waits for the
// flush that lists the newest segment, and requests no other.
func (l *Log) KeepAsync(done func(synced uint64, err error)) {
	l.mu.Lock()
	l.asyncLocked(l.rolled, done)
}
