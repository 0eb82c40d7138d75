package wal

import "sync"

const (
	// flusherParallelism is the default parallelism of a Flusher.
	flusherParallelism = 4
	// longFlushesMax bounds the flushes at a time that store a manifest or write back megabytes. Evenly loaded logs
	// need those together, and many at once would fill the disk's queue ahead of the short flushes (R32).
	longFlushesMax = 4
)

// Flusher syncs logs in the background with bounded parallelism, and bounds their open files. One Flusher can serve all
// logs of a data directory. It starts goroutines only when there is work, and is safe for concurrent use.
type Flusher struct {
	parallelism int // of the common queue
	files       fileCache
	wg          sync.WaitGroup
	redo        *redo // nil without OpenRedo

	mu struct {
		sync.Mutex
		work    sync.Cond
		queue   logQueue
		workers int
		idle    int // workers that wait, and that enqueue has not woken
		closed  bool
		newLogs sideQueue // the logs that await their first flush
		long    sideQueue // those whose next flush has much to do
		// durable holds the parent directories known to be durable, so that each new log need not sync all its
		// ancestors again.
		durable map[durableDir]bool
		warned  map[string]bool // warnings that have been logged
	}
}

// sideQueue is a queue apart from the common one. Its workers end when it is empty.
type sideQueue struct {
	queue               logQueue
	workers, workersMax int
}

// warnOnce logs a warning unless a log of the same Flusher has already logged it.
func (l *Log) warnOnce(text string, args ...any) {
	f := l.flusher
	f.mu.Lock()
	told := f.mu.warned[text]
	f.mu.warned[text] = true
	f.mu.Unlock()
	if !told {
		l.log.Warn(text, args...)
	}
}

// NewFlusher returns a Flusher that syncs at most parallelism logs at the same time. The default, for 0, is 4.
// If parallelism is 8 or more, four of the workers serve the rolls and the background syncs, and only those.
// Close the Flusher after its logs.
func NewFlusher(parallelism int) *Flusher {
	if parallelism <= 0 {
		parallelism = flusherParallelism
	}
	f := &Flusher{parallelism: parallelism}
	if parallelism >= 2*longFlushesMax {
		f.parallelism -= longFlushesMax
		f.mu.long.workersMax = longFlushesMax
	}
	f.mu.work.L = &f.mu.Mutex
	f.mu.durable = map[durableDir]bool{}
	f.mu.warned = map[string]bool{}
	f.files.init()
	return f
}

// SetNewLogsMax gives the first flushes of new logs a queue of their own, with up to n workers. By default they share
// the common queue. A first flush takes several syncs, so thousands of new logs would delay the logs in use.
func (f *Flusher) SetNewLogsMax(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.newLogs.workersMax = n
}

// enqueue queues a log for a worker, and returns false if the Flusher is closed. The caller holds the log's mutex.
func (f *Flusher) enqueue(l *Log) bool {
	if l.choosesRoundLocked() && f.redo.enqueue(l) {
		return true
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return false
	}

	if own := f.sideQueueLocked(l); own != nil {
		own.queue.push(l)
		if own.workers < own.workersMax {
			own.workers++
			f.wg.Go(func() { f.serve(own) })
		}
		return true
	}

	f.mu.queue.push(l)
	switch {
	case f.mu.idle > 0:
		f.mu.idle-- // here, since the next log may come before the worker runs
		f.mu.work.Signal()
	case f.mu.workers < f.parallelism:
		f.mu.workers++
		f.wg.Go(f.run)
	}
	return true
}

// sideQueueLocked returns the side queue for a log's next flush, or nil for the common queue. The caller holds
// both mutexes.
func (f *Flusher) sideQueueLocked(l *Log) *sideQueue {
	switch {
	case !l.hasManifest && f.mu.newLogs.workersMax > 0: // a new log: its first flush writes the manifest
		return &f.mu.newLogs
	case (l.manifestDirty || l.syncCallbacks.empty()) && f.mu.long.workersMax > 0:
		return &f.mu.long
	}
	return nil
}

func (f *Flusher) run() {
	for {
		f.mu.Lock()
		for f.mu.queue.head == nil && !f.mu.closed {
			f.mu.idle++
			f.mu.work.Wait()
		}
		l := f.mu.queue.pop()
		if l == nil {
			f.mu.workers--
			f.mu.Unlock()
			return
		}
		f.mu.Unlock()
		l.runScheduledFlush()
	}
}

// serve flushes the logs of a side queue until none waits.
func (f *Flusher) serve(own *sideQueue) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for l := own.queue.pop(); l != nil; l = own.queue.pop() {
		f.mu.Unlock()
		l.runScheduledFlush()
		f.mu.Lock()
	}
	own.workers--
}

// logQueue is a queue of logs, linked by Log.flusherNext.
type logQueue struct{ head, tail *Log }

func (q *logQueue) push(l *Log) {
	if q.head == nil {
		q.head = l
	} else {
		q.tail.flusherNext = l
	}
	q.tail = l
}

// pop takes the first log; nil if there is none.
func (q *logQueue) pop() *Log {
	l := q.head
	if l == nil {
		return nil
	}
	q.head = l.flusherNext
	l.flusherNext = nil
	if q.head == nil {
		q.tail = nil
	}
	return l
}

// Close flushes the queued logs and stops the workers. Further calls do nothing. A SyncAsync callback must not call
// Close. Close also empties and removes the redo log, and fails only if that does; the next OpenRedo then replays it.
func (f *Flusher) Close() (err error) {
	if f.redo != nil {
		err = f.redo.close()
	}
	f.mu.Lock()
	f.mu.closed = true
	f.mu.work.Broadcast()
	f.mu.Unlock()
	f.wg.Wait()
	return err
}
