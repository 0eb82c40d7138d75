package logdir

import (
	"sync/atomic"
	"time"
)

// SyncStats describes the syncs of files and directories in a data directory since it was opened.
type SyncStats struct {
	Count   int64         // the syncs that have ended, also in an error
	Time    time.Duration // the sum of their durations
	RedoLog bool          // the directory has a redo log
}

// SyncStats does not wait for the disk.
func (d *Dir) SyncStats() SyncStats {
	totals := &d.condition.syncTotals
	return SyncStats{Count: totals.count.Load(), Time: time.Duration(totals.nanoseconds.Load()), RedoLog: d.markedRedo.Load()}
}

type syncTotals struct{ count, nanoseconds atomic.Int64 }

// add counts a sync that ends now.
func (s *syncTotals) add(began time.Time) {
	s.count.Add(1)
	s.nanoseconds.Add(int64(time.Since(began)))
}
