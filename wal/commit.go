package wal

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Commit batches concurrent callers, so that one write and one fsync serve them all. At most one group is being
// written, while the next one collects records.
//  1. A caller adds its record to Log.openGroup. The group's first caller becomes its leader, and the others wait.
//  2. The leader waits for the previous group, and yields briefly so that more callers can join.
//  3. The leader closes the group, appends and syncs its records, and wakes the others.

const (
	// A leader yields the processor so that the callers woken by the last sync can join. It stops after yieldTimeMax,
	// or after yieldIdleMax yields without a new arrival.
	yieldTimeMax = 100 * time.Microsecond
	yieldIdleMax = 4
	// commitsKeptMax is the largest capacity of commitGroup.recs that is kept for reuse.
	commitsKeptMax = 128
)

// commitGroup holds the records of concurrent Commit calls, which the first caller appends and syncs for all.
type commitGroup struct {
	recs        []Record // guarded by Log.mu until the leader appends them
	first       uint64   // key of the first record; set, like err, before done
	err         error
	done        sync.WaitGroup // 1 until the leader is through
	callersLeft atomic.Int64   // callers that have yet to look at first and err
}

// Commit appends a record under the key Next, and returns that key once the record is durable. It suits many goroutines
// that each wait for their own record: calls that arrive during a sync share the next write and sync. The caller may
// reuse the payload when Commit returns. After ErrTooLarge or ErrKeyOrder (no key is left) the record is not in the
// log. After other errors it may be, as with Append and Sync.
func (l *Log) Commit(payload []byte) (key uint64, err error) {
	if len(payload) > RecordBytesMax {
		return 0, fmt.Errorf("%w: %d bytes to commit", ErrTooLarge, len(payload))
	}

	l.mu.Lock()
	if err := l.usableLocked(); err != nil {
		l.mu.Unlock()
		return 0, err
	}

	g := l.openGroup
	if g == nil {
		g = l.spareGroup.Swap(nil)
		if g == nil {
			g = new(commitGroup)
		}
		g.done.Add(1)
		l.openGroup = g
	}
	i := len(g.recs)
	l.syncArrivals++ // a yielding leader watches this count
	g.recs = append(g.recs, Record{Payload: payload})

	if i == 0 { // the first caller leads
		l.leadLocked(g)
		l.mu.Unlock()
		g.done.Done()
	} else {
		l.mu.Unlock()
		g.done.Wait()
	}

	key = g.first + uint64(i)
	err = g.err
	if g.callersLeft.Add(-1) == 0 {
		l.spareGroup.Store(g) // the last caller leaves the group for reuse
	}
	if err != nil {
		return 0, err
	}
	return key, nil
}

// leadLocked waits for the previous group, and then appends and syncs g. It releases the lock meanwhile, and other
// callers may join g until the append begins.
func (l *Log) leadLocked(g *commitGroup) {
	for l.committing {
		l.commitCond.Wait()
	}
	l.committing = true
	l.yieldLocked(func() bool { return len(g.recs) >= l.expectedCommits })
	l.openGroup = nil
	err := l.appendAndSyncLocked(g.recs)

	g.first = g.recs[0].Key
	g.err = err
	g.callersLeft.Store(int64(len(g.recs)))
	// The next leader expects this group's callers to come back, besides those that already wait.
	l.expectedCommits = len(g.recs)
	if l.openGroup != nil {
		l.expectedCommits += len(l.openGroup.recs)
	}

	clear(g.recs)
	g.recs = g.recs[:0]
	if cap(g.recs) > commitsKeptMax {
		g.recs = nil
	}
	l.committing = false
	l.commitCond.Signal()
}

func (l *Log) appendAndSyncLocked(recs []Record) error {
	if err := l.appendLocked(recs, nextKeys); err != nil {
		return err
	}
	l.everAskedToSync = true
	return l.waitDurableLocked(l.changeCount)
}

// yieldLocked lets other goroutines run until enough returns true or no more callers arrive. The callers that the last
// sync woke are about to ask for the next one, and without the yield the first of them would sync alone.
func (l *Log) yieldLocked(enough func() bool) {
	if enough() {
		return
	}
	start := time.Now()
	for idle := 0; idle < yieldIdleMax; idle++ {
		before := l.syncArrivals
		l.mu.Unlock()
		runtime.Gosched()
		l.mu.Lock()
		if enough() || time.Since(start) > yieldTimeMax {
			return
		}
		if l.syncArrivals != before {
			idle = 0
		}
	}
}
