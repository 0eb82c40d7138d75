// Package backup writes a backup of a running cluster to one stream, and restores a new cluster from it.
//
// A backup has the application's znodes, the topics with their settings, the records at their offsets, the groups'
// positions, the queues with their delayed messages and dead letters, and the ACLs, users and quotas.
//
//   - Every write that was acknowledged before [Write] was called is in it.
//   - It is one cut across all partitions. A transaction is in it whole, with its offsets, or not at all. No position
//     points beyond its log. A message on its way from the delays, or to the dead letters, is in it.
//   - Appends wait while the cut is taken: for two round trips, and for 750 ms at most.
//   - Retention and deletion go on, but brokers keep the segments that the backup has yet to read, within bounds.
//
// The cluster that [Restore] makes has a new identity and any number of nodes. Open transactions are aborted, and
// sessions, ephemerals and the members of groups are gone. Zxids, leader epochs and producer ids begin far above those
// in the backup. [mq.ClusterConfig].Backup starts such a cluster in this process.
//
// A backup holds all payloads and the hashes of passwords, without encryption. Later releases restore the backups of
// this one. [The page on backups] has the commands and the limits.
//
// [The page on backups]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/backup.md
package backup
