// Package transfer copies topics from one cluster of the Kafka protocol to another, with their settings, their delayed
// messages and the progress of their groups and queues, and verifies the copy. It is vivarium copy.
//
// A broker gives offsets itself, so a record's offset in the target is not its offset in the source once the source has
// a gap: from retention, compaction or a transaction. The copier is the target's only writer, so it knows each offset
// before it sends the record. It writes the pair to its journal first (journal.go, offsets.go). That map serves three
// purposes:
//
//   - After any end, the target's last offset says which record is next (topics.go). No record is written twice, and
//     none needs a mark.
//   - A group's position becomes the offset of the same next record (positions.go).
//   - Verification pairs records, also after either side has removed some (verify.go).
//
// A delayed message is handed over: it then waits in both clusters, and each delivers it (delayed.go). The handover
// table, a part of the journal, recognizes the source's delivery, which is not copied, and the target's (handovers.go).
// Those are the only records that the copier does not write itself. Where one may have come between, it reads the
// target and corrects the map (reconcile.go).
//
// A queue's state is translated record by record (queues.go, queue_state.go). What cannot be copied is counted
// (left.go).
//
// Transactions would make a restart exact too, but their markers would shift the offsets of topics that have no gaps.
package transfer
