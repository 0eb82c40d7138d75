package wal

import "sync"

// flusherParallelism is the default parallelism of a Flusher.
const flusherParallelism = 4

// Flusher syncs logs in the background with bounded parallelism, and bounds their open files. One Flusher can serve all
// logs of a data directory. It starts goroutines only when there is work, and is safe for concurrent use.
type Flusher struct {
	parallelism int
	files       fileCache
	wg          sync.WaitGroup

	mu struct {
		sync.Mutex
		work    sync.Cond
		queue   logQueue
		workers int
		idle    int // workers that wait, and that enqueue has not woken
		closed  bool
		// newLogs holds the logs that await their first flush. Separate workers serve them.
		newLogs                         logQueue
		newLogWorkers, newLogWorkersMax int
		// durable holds the parent directories known to be durable, so that each new log need not sync all its
		// ancestors again.
		durable map[durableDir]bool
		warned  map[string]bool // warnings that have been logged
	}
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
// Close the Flusher after its logs.
func NewFlusher(parallelism int) *Flusher {
	if parallelism <= 0 {
		parallelism = flusherParallelism
	}
	f := &Flusher{parallelism: parallelism}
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
	f.mu.newLogWorkersMax = n
}

// enqueue queues a log for a worker, and returns false if the Flusher is closed. The caller holds the log's mutex.
func (f *Flusher) enqueue(l *Log) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return false
	}

	if !l.hasManifest && f.mu.newLogWorkersMax > 0 { // a new log: its first flush writes the manifest
		f.mu.newLogs.push(l)
		if f.mu.newLogWorkers < f.mu.newLogWorkersMax {
			f.mu.newLogWorkers++
			f.wg.Go(f.serveNewLogs)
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

// serveNewLogs serves new logs until none waits.
func (f *Flusher) serveNewLogs() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for l := f.mu.newLogs.pop(); l != nil; l = f.mu.newLogs.pop() {
		f.mu.Unlock()
		l.runScheduledFlush()
		f.mu.Lock()
	}
	f.mu.newLogWorkers--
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

// Close flushes the queued logs and ends the workers. Further calls do nothing. A SyncAsync callback must not call
// Close.
func (f *Flusher) Close() error {
	f.mu.Lock()
	f.mu.closed = true
	f.mu.work.Broadcast()
	f.mu.Unlock()
	f.wg.Wait()
	return nil
}
