// Package txnsim simulates transactions. Old and new producers, including zombies, send requests
// that may be lost or late. The coordinator is the state machine of package txn, and fails over. The partitions are the
// real ones of package partition on in-memory disks, with a model of replication, elections and compaction.
// Read-committed consumers check that every transaction is atomic. The package has only tests. A run uses one
// goroutine, and its seed determines it.
package txnsim
