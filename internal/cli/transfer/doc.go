// Package transfer copies topics from one cluster of the Kafka protocol to another, with their settings, their delayed
// messages and the progress of their groups and queues, and verifies the copy. It is vivarium copy.
//
// Brokers assign offsets, so a record's offsets in the two clusters differ once the source has a gap, from retention,
// compaction or a transaction. The copier is the target's only writer, so it can predict each offset. It writes the
// pair of offsets to its journal before it sends the record (journal.go, offsets.go). This offset map has three uses:
//
//   - After a restart, the target's last offset says which record is next (resume.go). No record is written twice, and
//     none needs a mark.
//   - A group's position becomes the offset of the same next record (positions.go).
//   - Verification pairs records, also after either side has removed some (verify.go).
//
// A delayed message is handed over: it then waits in both clusters, and each delivers it (delayed.go). The handover
// table, a part of the journal, recognizes both deliveries, so that the source's is not copied (handovers.go). The
// target's deliveries are the only records that the copier does not write itself. If one may have shifted the predicted
// offsets, the copier reads the target and corrects the map (reconcile.go).
//
// A queue's state is translated record by record (queues.go, queue_state.go). What cannot be copied is counted
// (left.go).
//
// Transactions would make a restart exact too, but their markers would shift the offsets of topics that have no gaps.
package transfer
