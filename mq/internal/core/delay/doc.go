// Package delay decides when delayed messages leave the topic that they wait in, as a pure state machine. Package
// queuehost runs one Schedule for each partition of Topic that its broker leads.
//
// The log is the only list of what waits. Memory holds a bounded number of spans of offsets, each with the earliest
// time at which one of its messages is due. A round takes a cut, "below this offset and due by this time", and reads
// the spans that have such messages. Each cut includes the one before it, so that a few numbers (Progress) say exactly
// which messages have left, however many wait and in whatever order they are due.
//
// Departing messages are packed into pending batches, each with a share.BatchID. Progress and batches are saved
// together, as a Plan in the same log, before any is sent. The next leader resends them under the same batch ids, which
// their partitions deduplicate. Only a batch that is in doubt for a minute loses its batch id, and may arrive twice.
//
// A Cancellation, another record of the log, cancels waiting messages or hides them from one queue. The leader writes
// it between rounds, so a message either leaves or is cancelled.
//
// A message that waits for a year would pin a year of log. So when most of its bytes are delivered, a round appends
// the remaining messages again, and the log start offset advances.
//
// After the clock was set back or corrected, such a round gives all messages new timestamps. See steps.go.
//
// A message of a transaction is staged, and is appended again as an ordinary one after the commit. See Staging.
package delay
