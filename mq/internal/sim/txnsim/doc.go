// Package txnsim simulates transactions: producers old and new, with zombies among them, whose requests are lost or
// come late; the coordinator's core of package txn, which moves about; and partitions that are the real ones of package
// partition, on disks in memory, with a model of replication, elections and compaction around them. Readers of
// committed records say whether any transaction was torn. One goroutine, one seed; the tests hold everything.
package txnsim
