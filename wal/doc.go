// Package wal is a write-ahead log. It stores records under increasing keys in a directory of segment files, with
// checksums, group commit and crash recovery.
//
// # Use
//
// [Open] creates a log in a directory, or recovers the log that is there. [Log.Append] writes a batch of records, which
// readers can see once it returns. The caller chooses the keys (offsets, zxids, indexes): they must increase, and may
// have gaps. [Log.Sync] makes earlier appends durable, with one fsync for all waiting callers; [Log.SyncAsync] does so
// in the background, and then calls a callback. [Log.Commit] appends under the next key and syncs, which suits many
// goroutines that each wait for their own record. [Log.Close] seals the log. A log also syncs by itself, in the
// background, when it begins a segment and after 2 MiB without a sync.
//
// [Log.NewReader] iterates from a key, forward with [Reader.Next] and backward with [Reader.Prev], and [Reader.Wait]
// tails the log; [Log.All] and [Log.Backward] wrap a Reader as iterators. [Log.Floor] finds the record at or below a
// key. [Log.TruncateAfter], [Log.TruncateBefore] and [Log.Reset] remove records at the end, at the front (whole
// segments), or all. [Log.NewReplacement] replaces old segments with compacted ones; [Log.Roll] seals the active
// segment, so that it can be removed or replaced. [Log.Segments] reports what a retention policy needs for each
// segment: size, first and last key, times of the first and the last append.
//
// Removed records may stay in the log's files until they are overwritten. [Log.Purge] erases them.
//
// The Examples show a key-value store's journal, a queue's log, and a state machine with snapshots.
//
// # Guarantees
//
// Once Sync has returned nil, the records appended before it survive any crash. Open recovers every synced record and
// possibly some later ones, in order, without a gap and without a byte that was not appended. Open returns only records
// that are durable.
//
// Truncations, Reset and the Commit of a [Replacement] are atomic, and are durable when they return. After a crash, the
// log is in its state from before the call or from after it.
//
// If data that is known to be synced is damaged, Open or the read that encounters the damage returns [ErrCorrupt]. Such
// data is never truncated silently. Open truncates only the tail after the highest position that is known to be synced,
// because a crash may leave that tail torn. (Each record stores how far the log was synced before it, so the last group
// of records before a crash is protected only by its checksums.) [Check] reads a whole directory and reports what it
// finds, and [Log.Scrub] verifies an open log incrementally. [Reader.AppendHead], which lets the kernel send long
// payloads to a socket, verifies less than other reads; see its documentation.
//
// A failed write or fsync poisons the log: every later Append, Sync and truncation fails with [ErrPoisoned] and the
// first cause, and nothing is retried. Only a new Open, which reads the disk again, shows what survived. A poisoned log
// can still be read.
//
// A temporary shortage of resources does not poison the log. If an Append finds no free space, no file descriptor or no
// memory, it is rolled back and returns an error that is vfs.Exhausted and not ErrPoisoned; the caller may retry. An
// operation that must write the manifest (Sync after a roll, truncations, Close) waits instead. It waits indefinitely
// for a file descriptor, and two seconds for free space, after which the log is poisoned; [Log.Reset] then fails like
// an Append instead. Before an operation waits for space, it deletes index files, which are only caches. A failed sync
// is never retried, whatever its cause.
//
// # Optional file system features
//
// Some file systems do not support the following optional steps. The log continues without them, and warns through
// Config.Logger, once for all logs of a [Flusher]:
//
//   - Directories cannot be synced (shared folders of virtual machines, SMB): the log survives a power loss if the file
//     system persists a file's name when the file is synced.
//   - The log's parent directory is not readable, so it cannot be synced: a power loss soon after the log was created
//     may lose the whole log.
//   - The disk has no space for the zeros that are written ahead of the records: syncs take longer, and the records use
//     that space.
//   - The system cannot drop a file's cached pages (all but Linux): after a process crash, Open cannot tell whether an
//     earlier sync failed, and may return records that are not on disk.
//   - An index file cannot be written: searches after the next Open read a little more.
//
// # Recovery
//
// After a clean Close, Open has nothing to scan. After a crash it reads the tail of the last segment, makes it durable,
// and truncates what is torn; Config.Progress reports its progress. With Config.ReadOnly neither Open nor the log
// changes any file.
//
// # Damage
//
// [Salvage] reads the intact records of a corrupt log, before and after the damage, and reports the ranges that are
// lost. [Repair] rewrites the log with the intact records.
//
// # Many small appends
//
// Each Append is a system call. Pass many records at once where you can.
//
// # Ownership of payloads
//
// Append, Commit and [Replacement.Append] have written or copied the payloads when they return, so the caller may reuse
// them. A payload from a Reader or an iterator is valid until the next step, and must not be modified.
//
// # One machine at a time
//
// The lock in the log's directory excludes other processes of the same machine, but possibly not other machines: a
// directory on NFS, SMB or another shared volume must never be open on two machines at once.
//
// # Concurrency
//
// A Log is safe for concurrent use. Appends take effect one after another, and readers neither block appends nor wait
// for them. A Reader or a Replacement must be used by one goroutine at a time.
//
// # Many logs
//
// An idle Log holds no goroutine and no buffer, and its files are closed when descriptors are needed elsewhere.
// Thousands of logs can share one [Flusher], which syncs for all of them with bounded parallelism and bounds their open
// files. A search after Open reads little, however long a segment is. With [Flusher.OpenRedo], logs that are written at
// the same time also share their syncs.
//
// [The design] describes the file format, the handling of each failure, and the reasons for them.
//
// [The design]: https://github.com/vivarium-go/vivarium/blob/main/wal/DESIGN.md
package wal
