package wal

import (
	"log/slog"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Limits and defaults.
const (
	// SegmentBytesDefault is the default of Config.SegmentBytes.
	SegmentBytesDefault = 64 << 20
	// RecordBytesMax is the longest payload: 256 MiB less one byte.
	RecordBytesMax = 1<<28 - 1
	// KeyMax is the greatest key.
	KeyMax = 1<<64 - 2

	segmentBytesMin = 2 * segHeaderBytes
	segmentBytesMax = 16 << 30
)

// Config configures a log. The zero value is a log on the operating system's disk with the defaults below.
type Config struct {
	// FS is the file system; nil: vfs.OS.
	FS vfs.FS
	// SegmentBytes is the size at which the log rolls to a new segment; a longer record gets a segment of its own. 0:
	// 64 MiB.
	SegmentBytes int64
	// PreallocateBytes is how far ahead of the records zeros are written once the log is being synced, which makes a
	// sync cheaper. The step begins at 64 KiB and doubles up to this; logs with large syncs skip preallocation, and so
	// does an append of more than half a step. After Roll has sealed a shorter segment, the step begins at that
	// segment's size. 0: 256 KiB on a disk, none on vfs.Mem; negative: none.
	PreallocateBytes int64
	// Flusher serves SyncAsync and bounds open files. Thousands of logs may share one; its creator closes it after the
	// logs. If it is nil, the log creates its own.
	Flusher *Flusher
	// Logger receives warnings, such as a tail that recovery truncated or the error that poisoned the log. If it is
	// nil, nothing is logged.
	Logger *slog.Logger
	// NoLock leaves out the lock file: the caller holds a lock on an enclosing
	// directory.
	NoLock bool
	// ParentDurable says that the caller has made the directory above the log durable, as vfs.MakeDir does. A new log
	// then does not sync the directories above that one.
	ParentDurable bool
	// DirDurable says that the caller makes the log's own directory durable before the first change of the log. With
	// NoLock a new log then syncs no directory above its own.
	DirDurable bool
	// ReadOnly opens an existing log without writing anything; calls that would change it fail with ErrReadOnly. The
	// log takes a shared lock, which excludes writers. A directory without a lock file, such as a copy or one used with
	// NoLock, is read without a lock. Nothing is synced, so records after the last clean close may exist only in the
	// page cache.
	ReadOnly bool
	// Progress is called by Open at the start, at least once for every 64 MiB read, and at the end. It may be nil.
	Progress func(Progress)
	// Clock supplies the timestamps of appends, for SegmentInfo; nil: the wall clock.
	Clock Clock
}

// Clock supplies the time for a log whose owner does not rely on the wall clock alone.
type Clock interface {
	// Now returns the time in Unix milliseconds. Each append calls it, so it must be quick.
	Now() int64
}

// Progress reports how far Open has got.
type Progress struct {
	// Segments counts the segments checked so far, out of SegmentsTotal.
	Segments, SegmentsTotal int
	// Bytes counts the bytes read so far of the last segment's possibly torn tail, out of BytesTotal. Both are 0 while
	// Open is not reading that tail.
	Bytes, BytesTotal int64
}

// Record is a key and what is stored under it.
type Record struct {
	// Key is at most KeyMax.
	Key uint64
	// Payload is at most RecordBytesMax long; empty is allowed.
	Payload []byte
}

// SegmentInfo describes a segment of the log.
type SegmentInfo struct {
	// File is the file's name in the log's directory.
	File string
	// ID is the random identity that its records' checksums contain.
	ID uint64
	// First and Last are the keys of its first and last record.
	First, Last uint64
	// Bytes is the size of the segment's header and records.
	Bytes int64
	// LastAppend is when the last record was appended, in Unix milliseconds; for
	// records recovered after a crash, when they were recovered.
	LastAppend int64
	// Sealed says that nothing will be appended to it.
	Sealed bool
	// FirstAppend is when the first record was appended, in Unix milliseconds. It survives a crash and a Replacement. A
	// segment from a release that did not store it reports the time of that release's last append instead.
	FirstAppend int64
}

// Stats counts what a log did since it was opened.
type Stats struct {
	Appends       uint64 // calls of Append that wrote something
	Records       uint64 // records appended
	BytesAppended uint64 // total length of their payloads
	Flushes       uint64 // times that files were synced for Sync or SyncAsync
	Rolls         uint64 // segments begun
	Recycled      uint64 // segments begun in a reused file
	Replaced      uint64 // segments that a Replacement has replaced
	IndexesSaved  uint64 // index files written
	IndexesLoaded uint64 // index files read and accepted
	TornBytes     int64  // bytes of torn tail that recovery truncated
	Segments      int    // current number
	Bytes         int64  // current size, as returned by Size
}
