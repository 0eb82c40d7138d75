// Package transfer copies topics from one cluster of the Kafka protocol to another, with their settings, their delayed
// messages and the progress of their groups and queues, and verifies the copy. It is vivarium copy.
//
// Brokers assign offsets, so a record's offsets in the two clusters differ once the source has a gap, from retention,
// compaction or a transaction. The source's records 5, 6 and 9 become the target's 0, 1 and 2. The copier is the
// target's only writer, so it can predict each offset. Before it sends a record, it saves the pair of offsets in its
// journal, which outlasts the run (journal.go, offsets.go). This offset map has three uses:
//
//   - After a restart, the target's last offset says which record is next (resume.go). No record is written twice.
//   - A group that would read 9 next in the source gets the position 2 in the target (positions.go).
//   - Verification pairs records, also after either side has removed some (verify.go).
//
// A delayed message waits in its cluster until it is due. A broker then "delivers" it by appending it to its topic. The
// copier hands a waiting message over to the target, so both clusters deliver it (delayed.go). That has two effects:
//
//   - The source's delivery must not be copied, or the target would have the message twice. The journal lists the
//     messages that were handed over, so that the copier recognizes their deliveries (handovers.go).
//   - The target's delivery takes an offset that the copier may have predicted for another record. The copier then
//     reads the target, and corrects the map (reconcile.go).
//
// If the source cancels or replaces a message that was handed over, the copier cancels it in the target too
// (delayed_withdraw.go).
//
// A queue (a share group) has a list of unfinished records besides its position, and each of their offsets is
// translated (queues.go, queue_state.go). So are the marks of its redriven dead letters (marks.go). Whatever cannot be
// copied is counted for the user (left.go).
//
// The copier could also avoid duplicates by writing in transactions. But their markers take offsets, so even a topic
// without gaps would get other offsets in the target.
package transfer
