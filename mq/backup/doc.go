// Package backup writes a backup of a running cluster to one stream, and restores a new cluster from it.
//
// A backup contains the application's znodes, the topics with their settings, the records at their offsets, the groups'
// committed offsets, the queues with their delayed messages and dead letters, and the ACLs, users and quotas.
//
//   - A backup contains every write that was acknowledged before [Write] was called.
//   - A backup is a consistent snapshot, or cut, across all partitions. It contains a transaction either completely,
//     with its offsets, or not at all. No committed offset points beyond the end of its log. A message is not missed
//     while a broker is moving it to its topic after a delay, or to the dead letters.
//   - Appends pause while the cut is taken. That takes two round trips, and at most 750 ms.
//   - Retention and deletion continue, but brokers keep the segments that the backup still has to read, within the
//     limits in [Config].
//
// The cluster that [Restore] creates has a new identity, and can have any number of nodes. Open transactions are
// aborted, and ZooKeeper sessions, ephemeral znodes and group members are gone. Zxids, leader epochs and producer ids
// start far above their values in the backup. [mq.ClusterConfig].Backup starts a restored cluster in this process.
//
// A backup is not encrypted, and contains all payloads and the password hashes. Later releases can restore the backups
// of this release. [The page on backups] has the commands and the limits.
//
// [The page on backups]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/backup-and-upgrade.md
package backup
