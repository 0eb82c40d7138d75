// Package bulkio creates, recovers and closes thousands of partitions at a time.
//
// Each of these steps is a chain of syncs of small files and directories, some ten for a partition's first record. One
// after the other they take milliseconds a partition. A [Group] walks many such chains side by side, and an [FS] gives
// all that wait at the same moment one sync of the file system. The order within a chain stays as it is, and so does
// every argument about crashes.
//
// One such sync covers all that the last process has left. So a start, which changes nothing while it recovers its
// logs, needs only the first.
package bulkio
