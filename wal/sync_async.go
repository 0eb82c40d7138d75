package wal

// A caller that must not block leaves a callback in Log.syncCallbacks, with a target: the value of Log.changeCount that
// has to become durable. The log then queues itself with its Flusher, whose worker flushes the log and calls back.
// Log.scheduled keeps a log from being queued twice, so its callbacks run in order.
//
// Log.durableChanges is the changeCount that is durable so far. usableLocked returns an error once the log is
// closed, or poisoned by a failure.

// SyncAsync returns at once, and calls done when all earlier appends are durable or can no longer become durable.
// Callbacks run in the order of the SyncAsync calls, on a goroutine of the Flusher that other logs wait for, so done
// must be quick and must not call Close. synced is the last key known to be durable (0 if there is none); err is nil,
// ErrPoisoned or ErrClosed.
func (l *Log) SyncAsync(done func(synced uint64, err error)) {
	l.mu.Lock()
	if !l.closed {
		l.everAskedToSync = true
	}
	l.addCallbackAndUnlock(l.changeCount, done)
}

// addCallbackAndUnlock arranges for done to be called once the changes up to target are durable.
func (l *Log) addCallbackAndUnlock(target uint64, done func(synced uint64, err error)) {
	if l.closed {
		synced := l.syncedKey
		l.mu.Unlock()
		done(synced, ErrClosed)
		return
	}
	l.syncCallbacks.push(syncCallback{target, done})
	l.scheduleFlushLocked()
	flusherClosed := l.flusherClosed
	l.mu.Unlock()
	if flusherClosed { // no worker is left, so the caller flushes
		l.runScheduledFlush()
	}
}

// scheduleFlushLocked queues the log with the Flusher if it has callbacks or a flush pending. Work that must wait for a
// running flush or an exclusive operation is queued when that ends.
func (l *Log) scheduleFlushLocked() {
	hasWork := !l.syncCallbacks.empty() || (l.backgroundFlushDue && l.usableLocked() == nil)
	if l.scheduled || !hasWork {
		return
	}
	if (l.flushing || l.exclusive) && !l.callbackReadyLocked() {
		return
	}
	l.scheduled = l.flusher.enqueue(l)
	l.flusherClosed = !l.scheduled
}

// callbackReadyLocked reports whether the first SyncAsync can be answered.
func (l *Log) callbackReadyLocked() bool {
	return !l.syncCallbacks.empty() && (l.syncCallbacks.first().target <= l.durableChanges || l.usableLocked() != nil)
}

// runScheduledFlush runs on a worker of the Flusher. It calls the callbacks that are ready, flushes at most once, calls
// those that the flush completed, and queues the log again if more work has arrived.
func (l *Log) runScheduledFlush() {
	l.mu.Lock()
	l.runCallbacksLocked()
	wanted := !l.syncCallbacks.empty() || l.backgroundFlushDue
	mayFlush := !l.flushing && !l.exclusive
	if wanted && mayFlush && l.usableLocked() == nil {
		_ = l.flushLocked() // a failure poisons the log, which the callbacks report
		l.runCallbacksLocked()
	}

	l.saveIndexesLocked()
	l.endOwnSyncLocked()
	l.unscheduleLocked()
	l.mu.Unlock()
}

// unscheduleLocked ends the log's turn with the Flusher, and queues it again if more work has arrived.
func (l *Log) unscheduleLocked() {
	l.scheduled = false
	l.scheduleFlushLocked()
	if !l.scheduled {
		l.closeCond.Broadcast() // Close waits until the log is no longer scheduled
	}
}

// runCallbacksLocked calls the SyncAsync callbacks whose outcome is known, releasing the lock around each.
func (l *Log) runCallbacksLocked() {
	for l.callbackReadyLocked() {
		s := l.syncCallbacks.pop()
		synced := l.syncedKey
		err := error(nil)
		if s.target > l.durableChanges {
			err = l.usableLocked()
		}
		l.mu.Unlock()
		s.done(synced, err)
		l.mu.Lock()
	}
}

// Kept reports whether everything appended so far would survive a kill of this process: the operating system has the
// bytes, in segments that the manifest lists. The flush after a roll adds the new segment to the manifest. Kept says
// nothing about a crash of the machine; see Sync.
func (l *Log) Kept() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.durableChanges >= l.lastRollChange
}

// KeepAsync calls done, as SyncAsync does, once Kept holds for all earlier appends or never will. It waits for the
// flush that lists the newest segment, and requests no other.
func (l *Log) KeepAsync(done func(synced uint64, err error)) {
	l.mu.Lock()
	l.addCallbackAndUnlock(l.lastRollChange, done)
}

// syncCallback is a SyncAsync that was not answered yet.
type syncCallback struct {
	target uint64
	done   func(synced uint64, err error)
}

// callbackQueue is a first-in first-out queue that reuses its array.
type callbackQueue struct {
	items []syncCallback
	head  int
}

func (q *callbackQueue) empty() bool          { return q.head == len(q.items) }
func (q *callbackQueue) first() *syncCallback { return &q.items[q.head] }

func (q *callbackQueue) push(s syncCallback) {
	if q.head > 0 && len(q.items) == cap(q.items) {
		n := copy(q.items, q.items[q.head:])
		clear(q.items[n:])
		q.items = q.items[:n]
		q.head = 0
	}
	q.items = append(q.items, s)
}

func (q *callbackQueue) pop() syncCallback {
	s := q.items[q.head]
	q.items[q.head] = syncCallback{}
	q.head++
	if q.head == len(q.items) {
		q.items = q.items[:0]
		q.head = 0
	}
	return s
}
