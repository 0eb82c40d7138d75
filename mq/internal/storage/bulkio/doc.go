// Package bulkio creates, recovers and closes thousands of partitions at a time.
//
// Creating, recovering or closing one partition is a chain of syncs of small files and directories, which takes
// milliseconds. A [Group] runs many such chains concurrently. When many of them wait for a sync at the same moment, an
// [FS] serves them all with one sync of the whole file system. Each chain still waits for its sync before it goes on,
// so crash safety is not affected.
//
// The FS also skips a sync if nothing has changed since it last synced the whole file system. That helps a starting
// broker, which must sync the files that the last process has left, but does not write to them: one sync serves all
// logs.
package bulkio
