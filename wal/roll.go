package wal

import "fmt"

// Roll syncs the log and seals the active segment, so that retention or compaction can process it. The next record
// begins a new segment. Without an active segment Roll does nothing.
func (l *Log) Roll() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.enterExclusiveLocked(); err != nil {
		return err
	}
	defer l.leaveExclusiveLocked()
	if err := l.usableLocked(); err != nil {
		return err
	}

	s := l.activeLocked()
	if s == nil {
		return nil
	}
	if err := l.flushAllLocked(); err != nil {
		return err
	}

	s.sealed = true // the manifest says so when the next segment has begun
	l.preallocStepMin = min(max(s.end, preallocPage), preallocMin)
	if s.fileSize != s.end {
		l.trimFileLocked(s)
	}
	return nil
}

// trimFileLocked truncates a segment's file to its records, releasing the lock meanwhile. The caller has exclusive
// access. A failure only wastes space.
func (l *Log) trimFileLocked(s *segment) {
	l.mu.Unlock()
	err := l.truncateToRecords(s, false)
	l.mu.Lock()
	if err != nil {
		l.log.Warn("wal: a segment that has ended keeps its file's length", "file", s.file.name, "err", err)
	}
}

// SetSegmentBytes changes Config.SegmentBytes for what is appended from now on.
func (l *Log) SetSegmentBytes(n int64) error {
	n, err := segmentSize(n)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.segmentBytes == n {
		return nil
	}

	if err := l.enterExclusiveLocked(); err != nil {
		return err
	}
	l.segmentBytes = n
	l.leaveExclusiveLocked()
	return nil
}

// segmentSize validates Config.SegmentBytes and applies its default.
func segmentSize(n int64) (int64, error) {
	if n == 0 {
		return SegmentBytesDefault, nil
	}
	if n < segmentBytesMin || n > segmentBytesMax {
		return 0, fmt.Errorf("wal: SegmentBytes is %d; it must be from %d to %d, or 0", n, segmentBytesMin, int64(segmentBytesMax))
	}
	return n, nil
}
