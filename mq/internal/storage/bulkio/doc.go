// Package bulkio creates, recovers and closes thousands of partitions at a time.
//
// Each of these steps is a chain of syncs of small files and directories.
// Done one after the other, they take milliseconds for each partition. A [Group] runs many such chains concurrently,
// and an [FS] replaces the syncs that wait at the same moment with one sync of the file system. The order within each
// chain stays the same, so crash safety is not affected.
//
// One such sync covers all that the last process has left. So a start, which changes nothing while it recovers its
// logs, needs only the first.
package bulkio
