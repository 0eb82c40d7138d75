// Package packfs keeps the directories of small partitions in one journal.
//
// A replica with files of its own costs five inodes and five syncs for its first record, and some forty system
// calls at a start after a kill. That is most of the work of a broker with thousands of nearly empty partitions. An
// [FS] holds such directories in memory, and appends every change to one wal.Log, whose syncs they share. Packages
// partition and wal see the same files either way.
//
// # A directory's life
//
// Directories lie two levels below the root, as in topic/partition. [FS.Add] creates a packed one; all other names lead
// to the disk. When a directory grows too large, the caller moves it to the disk for good with [Dir.Unpack]. Its open
// files keep working.
//
// Unpack writes the commit marker file after all others are durable. A directory on the disk that has it overrides the
// journal; one without it is left from a failed attempt. So damage to the journal cannot lose an unpacked directory.
// Directories that are unpacked at the same time share the sync before their marker files (Config.SyncAll).
//
// # The journal
//
// It is the directory "packed" below the root. A record is the name of a directory and some changes, which apply
// atomically:
//
//	record = text(directory) change…
//	change = kind(1 byte) text(name) uvarint(offset) text(data)
//	text   = uvarint(length) bytes
//
// When the journal is twice as large as its directories, each is appended anew as a whole, and older segments are
// deleted. So the journal may begin with changes to directories that it has yet to introduce, and Open skips those.
//
// Until that rewrite, the journal keeps data that was removed, cut off, overwritten or unpacked. [FS.Erase] does the
// same rewrite on request, into new segments, so that none of that data is left.
//
// # Damage
//
// While the process runs, memory has every directory, so [FS.Scrub] and [FS.Revive] mend the journal by writing it
// anew. A journal that Open cannot read stays as it is until [FS.Discard]; directories on the disk work meanwhile.
//
// # Locks
//
// Dir.ioMu is taken before journal.ioMu; both are held across I/O. No lock is taken while FS.mu is held. Closing a file
// takes no ioMu, because package wal closes files from within any call that is short of descriptors, including those of
// the journal and of Unpack.
package packfs
