// Package table keeps a compacted topic as a sorted map in memory: get, put, delete, range and watch.
//
// Every [Table] reads the whole topic, so each process has a full copy, and reads need no request to a broker. A
// record's key is the table's key, and a record without a value deletes that key. The package works on vivarium and on
// Apache Kafka.
//
// Any producer may write to the topic, and a table sees only committed records. Make other libraries hash keys by
// murmur2, as with partitioner=murmur2_random in librdkafka. A table logs one warning if it finds a key in a partition
// to which it would not write that key.
//
// [Table.Process] keeps exactly-once state for each key of a stream, as Kafka Streams does. It does not respond to a
// caller, recognize a repeated request, or change two keys together, so it does not replace a database. Its example
// "outcome" shows how a program does the first two, and examples/checkout is a whole service.
//
// # Guarantees
//
//   - [Open] returns when the table has caught up with the topic.
//   - After [Table.Put] or [Table.Delete] has returned nil, the write is replicated, and this table's reads see that
//     write or a later one. Other tables see it a moment later, and at the latest after their [Table.Sync].
//   - The last write of a key wins. There is no compare-and-set, so for a read-modify-write, use [Table.Process] or
//     give the key one writer at a time. The records of one transaction become visible one by one.
//   - A watcher never blocks the table. A watcher that falls behind skips to the latest state of each key.
//   - While the cluster is unreachable, reads return the last state, and [Table.Err] says why it may be old.
//
// [The rules of tables] say what happens when the topic gains partitions, is recreated, or has other libraries'
// producers.
//
// [The rules of tables]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/guarantees.md#tables
package table
