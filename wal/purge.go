package wal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"runtime"
	"slices"
	"time"
)

// purgeStepBytes is how much Purge cuts off a file while appends wait.
const purgeStepBytes = 32 << 20

// staleBytes describes the bytes after a segment's records that may hold removed records: from before the file was
// recycled, or from a truncated or torn tail.
type staleBytes struct {
	end   int64 // in the file; there are none if the segment's records reach this far
	since int64 // when the oldest were removed, in Unix milliseconds; 0: before Open
}

func (s *segment) hasStaleBytes() bool { return s.staleBytes.end > s.end }

// noteStaleBytesLocked records that the segment is about to lose records at its end. If it has stale bytes already,
// their older date stays.
func (s *segment) noteStaleBytesLocked(now int64) {
	if !s.hasStaleBytes() {
		s.staleBytes = staleBytes{end: s.end, since: now}
	}
}

// Purge erases the bytes of removed records from the log's files. Truncations, Reset and replacements may leave such
// stale bytes in the file that the log keeps for reuse, and later after the records of the segment that reuses that
// file.
//
// Purge erases the bytes that have been stale for at least age, and all stale bytes that Open found. It reports whether
// more recent ones remain. A busy log overwrites those by itself, which is cheaper than growing a new file.
//
// Purge does not sync. If a power failure brings stale bytes back, the first Purge after Open erases them. A failure
// does not poison the log, and the next call tries again. Appends wait while a file is truncated, 32 MiB at a time. If
// a socket still has to send an [Extent] of a truncated tail, it may send zeros instead.
func (l *Log) Purge(age time.Duration) (left bool, err error) {
	now := l.now()
	due := func(since int64) bool { // a time far in the future, from a wrong clock, counts as old
		oldEnough := now-since >= age.Milliseconds() || since-now >= age.Milliseconds()
		return since == 0 || age <= 0 || oldEnough
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usableLocked(); err != nil {
		return false, err
	}
	// The spare file is a dropped segment's, kept for reuse, so it holds only removed records.
	if l.spareFile != 0 && due(l.spareSince) {
		l.filesToRemove = append(l.filesToRemove, l.spareFile)
		l.spareFile = 0
	}
	err = l.purgeFilesLocked()
	for _, s := range slices.Clone(l.segs) {
		err = errors.Join(err, l.purgeSegmentLocked(s, due))
	}
	left = l.spareFile != 0 || len(l.filesToRemove) > 0 || slices.ContainsFunc(l.segs, (*segment).hasStaleBytes)
	return left, err
}

// purgeSegmentLocked truncates a segment's stale bytes step by step, if they are due.
func (l *Log) purgeSegmentLocked(s *segment, due func(since int64) bool) error {
	for !s.dropped && s.hasStaleBytes() && due(s.staleBytes.since) {
		if err := l.truncateStaleBytesLocked(s); err != nil {
			return err
		}
	}
	return nil
}

// purgeFilesLocked removes l.filesToRemove, releasing the lock meanwhile. Files that it cannot remove stay in the list.
func (l *Log) purgeFilesLocked() (err error) {
	files := l.filesToRemove
	l.filesToRemove = nil

	l.backgroundIO++
	l.mu.Unlock()
	files = slices.DeleteFunc(files, func(num uint32) bool {
		failed := l.fs.Remove(filepath.Join(l.dir, segName(num)))
		if failed == nil || errors.Is(failed, fs.ErrNotExist) {
			return true
		}
		err = errors.Join(err, failed)
		return false
	})

	l.mu.Lock()
	l.filesToRemove = append(l.filesToRemove, files...)
	l.endBackgroundIOLocked()
	return err
}

// truncateStaleBytesLocked truncates up to purgeStepBytes of a segment's stale bytes. It first yields the lock to
// waiting appends, and releases it again during I/O.
func (l *Log) truncateStaleBytesLocked(s *segment) error {
	l.mu.Unlock()
	runtime.Gosched() // appends that waited for the last step go first
	l.mu.Lock()
	if err := l.enterExclusiveLocked(); err != nil {
		return err
	}
	defer l.leaveExclusiveLocked()
	if err := l.usableLocked(); err != nil || s.dropped {
		return err
	}
	l.mu.Unlock()
	size, err := l.shorten(s)
	l.mu.Lock()
	if err != nil {
		return err
	}
	s.fileSize = size
	s.staleBytes.end = min(size, s.staleBytes.end)
	return nil
}

// shorten cuts up to purgeStepBytes off a segment's file, behind its records, and returns the new size. The caller has
// exclusive access to the log.
func (l *Log) shorten(s *segment) (int64, error) {
	f, err := l.flusher.files.pin(&s.file, openExisting)
	if err != nil {
		return 0, err
	}
	defer l.flusher.files.unpin(&s.file)
	size, err := f.Size()
	if err != nil || size <= s.end {
		return size, err
	}
	size = max(s.end, size-purgeStepBytes)
	return size, f.Truncate(size)
}
