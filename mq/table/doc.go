// Package table keeps a compacted topic as a sorted map in memory: get, put, delete, range and watch.
//
// Every [Table] reads the whole topic, so each process has a full copy, and reads need no request to a broker. A
// record's key is the table's key, and a record without a value deletes that key. Any producer may write to the topic,
// also in transactions; a table sees only committed records. The package works on vivarium and on Apache Kafka.
//
// [Table.Process] keeps exactly-once state for each key of a stream, as Kafka Streams does. It applies each record of a
// topic to the record's key, and commits the new value together with the events and jobs that follow from it. It does
// not respond to a caller, recognize a repeated request, or change two keys together, so it does not replace a
// database. The program examples/checkout shows it in a service.
//
// # Guarantees
//
//   - [Open] returns when the table has caught up with the topic.
//   - After [Table.Put] or [Table.Delete] has returned nil, the write is replicated, and this table's reads see that
//     write or a later one. Other tables see the write a moment later, and at the latest when their [Table.Sync] has
//     returned.
//   - The last write of a key wins. There is no compare-and-set, so for a read-modify-write, use [Table.Process] or
//     give the key one writer at a time. The records of one transaction become visible one by one.
//   - A watcher never blocks the table. A watcher that falls behind skips to the latest state of each key.
//   - While the cluster is unreachable, reads return the last state, and [Table.Err] says why it may be old.
//
// # When the topic changes
//
// Every 5 s, and in Sync, a table compares itself with the topic. It reloads the topic if the topic has more
// partitions, was recreated, or was truncated; and if the table was behind for longer than delete.retention.ms, so that
// it may have missed a tombstone. Meanwhile reads return the old state, and afterwards watchers get the difference.
//
// When you add partitions, a key may move to a new partition. If several partitions have the key, the record with the
// latest timestamp wins, and Delete removes the key from all of them. But a tombstone from another producer hides a
// value in a different partition only until compaction removes that tombstone, as for every reader of the topic. So do
// not add partitions to a topic in which producers other than tables delete keys.
//
// A producer with a different partitioner causes the same problem, so configure librdkafka with
// partitioner=murmur2_random. A table logs one warning to [mq.Client.Logger] if it finds a key in a different partition
// than the one that it would write the key to.
package table
