// Package delay decides when delayed messages leave the topic that they wait in, as a pure state machine. Package
// queuehost runs one Schedule for each partition of Topic that its broker leads.
//
// # Finding the due messages
//
// Messages lie in the log in the order of their arrival, not of their due times, and may be too many for memory. So
// memory holds only a bounded number of spans: ranges of offsets, each with the earliest due time of its messages.
//
// The leader delivers in rounds. A round chooses a Cut, such as "below offset 500, and due by 12:00", reads the spans
// that have such messages, and sends those messages to their topics. The next Cut, say "below 620, and due by 12:01",
// includes the previous one. So no message needs a mark: a few numbers (Progress) say exactly which ones have left.
//
// # Delivering each message once
//
// A round packs its messages into batches, each with a share.BatchID by which the target partition drops a repetition.
// Before it sends any, the leader appends a Plan to its own log: the Progress, and the batches that have yet to arrive.
// The next leader reads the Plan, and sends them again under the same ids. Only if the outcome of an append stays
// unknown for a minute does the batch lose its id, and its messages may then arrive twice.
//
// # Cancelling
//
// A Cancellation, another record of the log, cancels waiting messages, or hides them from one of the queues that read
// their topic. The leader writes it between rounds, so a message is either delivered or cancelled.
//
// A message with a name replaces the waiting message of that name, by such a Cancellation (Names). It also ends
// the messages of its id that have no name (Ends).
//
// # Stored schedules
//
// A named message with HeaderRepeat never leaves the log. Each time that it is due, the leader appends a message that
// is due at once, and a copy that waits for the next tick (repeat.go).
//
// # Appending messages again
//
// The leader also copies waiting messages to the end of its own log:
//
//   - When most of the log's bytes are delivered. A log is trimmed only at its start, so a message that waits for a
//     year would otherwise keep a year of log.
//   - When the first waiting message is five days old, and a delivered or cancelled one lies behind it, whose bytes
//     must leave the disk (rewrite.go).
//   - After the clock was set back or corrected. The copies get timestamps by the new clock (steps.go).
//   - When a transaction has committed. Its messages were only "staged", and rounds ignore them. The copies are
//     ordinary delayed messages (Staging).
//
// A move changes neither a message's due time nor its place among those of the same due time (order.go).
package delay
