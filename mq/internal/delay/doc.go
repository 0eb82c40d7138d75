// Package delay decides when delayed messages leave the topic that they wait in, as a pure state machine. Package queues runs one Schedule for each
// partition of Topic that its broker leads.
//
// The log is the only list of what waits. Memory holds a bounded number of spans of offsets, each with the earliest time at which one of its messages is
// due. A round takes a cut, "below this offset and due by this time", and reads the spans that have such messages. Each cut includes the one before it, so
// that a few numbers (Progress) say exactly which messages have left, however many wait and in whatever order they are due.
//
// The messages that leave are put into pending batches, each one batch with a share.Ticket. Progress and pending batches are saved together, as a Plan in the same log,
// before any is sent. The next leader sends the same batches under the same tickets, and their partitions take each once. Only a pending batch that is in doubt for
// a minute loses its ticket, and may arrive twice.
//
// A message that waits for a year would keep a year of log. So when the log is mostly messages that have left, a round appends the others again, and the
// log's start follows.
package delay
