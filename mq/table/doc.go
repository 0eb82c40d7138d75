// Package table keeps a compacted topic as a sorted map in memory: get, put, delete, range and watch.
//
// Every [Table] reads the whole topic, so each process has a full copy, and reads cost no request. A record's key is
// the table's key, and a record without a value deletes it. Any producer may write the topic, also in transactions,
// of which a table sees only the committed ones. The package works on vivarium and on Apache Kafka.
//
// [Table.Process] keeps exactly-once state for each key of a stream, as Kafka Streams does. It applies each record of a
// topic to the record's key, and commits the new value together with the events and jobs that follow from it. It does
// not respond to a caller, recognize a repeated request, or change two keys together, so it does not replace a
// database. The program examples/checkout shows it in a service.
//
// # What is promised
//
//   - [Open] returns when the table has caught up with the topic.
//   - After [Table.Put] or [Table.Delete] has returned nil, the write is replicated, and this table's reads see it or a
//     later one. Other tables see it a moment later, and at the latest when their [Table.Sync] has returned.
//   - The last write of a key wins. There is no compare-and-set, so change a key that is read and then written by
//     [Table.Process], or give it one writer at a time. The records of one transaction appear one by one.
//   - A watcher never blocks the table. A watcher that falls behind skips to the latest state of each key.
//   - While the cluster is unreachable, reads return the last state, and [Table.Err] says why it may be old.
//
// # When the topic changes
//
// Every 5 s, and in Sync, a table compares itself with the topic. It reloads the topic if the topic has more
// partitions, was recreated, or was truncated; and if the table was behind for longer than delete.retention.ms, so that
// it may have missed a tombstone. Meanwhile reads return the old state, and afterwards watchers get the difference.
//
// Added partitions give a key a new partition. Among the partitions that have the key, the record with the latest
// timestamp wins. Delete removes the key from all of them. Another producer's tombstone hides a value in another
// partition only until compaction removes that tombstone, as for every reader of the topic. So do not add partitions
// to a topic in which anything but a table deletes keys.
//
// The same holds for a producer with another partitioner: librdkafka needs partitioner=murmur2_random. A table logs one
// warning to [mq.Client.Logger] when it reads a key in a partition where it would not write it.
package table
