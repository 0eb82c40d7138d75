// Package partition keeps one replica's log of one partition: Kafka record
// batches in a wal.Log, keyed by base offset, in the form in which they
// arrived.
//
// A Partition knows offsets, leader epochs and producers; it does not know the
// high watermark, the in-sync replicas or the other replicas, which are
// mq/internal/replication/replicastate's.
//
// # Use
//
// Open is cheap and writes nothing. [Partition.StartEpoch] makes the replica the
// leader of an epoch and [Partition.Follow] a follower; then
// [Partition.Inspect] reads what a producer sent and [Partition.AppendAsLeader]
// assigns offsets, or [Partition.AppendAsFollower] takes what the leader has.
// Every append and truncation carries the epoch it belongs to, and is refused in
// any other. Config.OnSynced tells how far the log is durable.
//
// A transaction's first batch needs a number from [Partition.Guard] that was asked for
// before its coordinator confirmed the transaction; [Partition.AppendMarker] ends it.
// [Partition.LastStable] and [Partition.ReadCommitted] are for who reads only committed
// records.
//
// # State and log
//
// Leader epochs, the last batches of every producer, open and aborted transactions
// and the sparse time index are a function of the batches in the log: applying the headers in order
// rebuilds them. Checkpoints of them only save time; one that is missing,
// damaged or ahead of the log is ignored, and before the log is truncated those
// above the cut are removed. Compaction ([Partition.Compact]) keeps the headers
// that this takes. The one thing that is not in the batches is the
// start of an epoch in which nothing has been appended; it matters only to the
// leader of that epoch, who records it anew.
//
// Producers outlive their batches. A checkpoint is written before batches are deleted, and a follower that starts over
// gets [Partition.ProducersBelow] from its leader.
//
// # Files
//
//	meta        topic id, log start offset, whether the log may be ahead of state,
//	            how far it is compacted
//	state       checkpoint of the state at some offset; state.old the one before
//	producers   what batches below some offset said of their producers, if the log
//	            was copied or cut after they were deleted
//	ages        times of appends, for producers' expiry; where retention stops
//	            believing timestamps in the future. Written only when needed
//	damaged     the mark of known damage, with its cause
//	log/        the wal, whose manifest has each segment's first and last append
//
// A clean Close leaves a checkpoint at the log end and says so in meta, so that
// the next Open need not touch the log. meta is marked again before the first
// change to the log: [Partition.Unclean] tells the next run.
//
// # Concurrency
//
// All methods may be called concurrently. Changes go one at a time, through a
// ioMutex that no reader waits for; no other mutex is held across I/O.
//
// # Pins
//
// A [Pin] keeps a log's batches on disk for a backup, while the log start moves on. Compaction and erasure wait for it.
//
// # Erasure
//
// Records that have left the log may still be in its files. [Partition.Erase] removes the wal's leftovers, and replaces
// the segments that begin below the log start with copies that lack those records. Below the log start such a copy has
// only markers and batches without records: the last five of each producer, and the last of all. So a replay gives the
// epochs and producers that it gave before.
//
// # Compaction
//
// Compaction works on sealed segments below the high watermark, the last one included. One pass over the new records
// finds the last of each key, for a million keys at most. A second writes what stays to new segments, which replace the
// old ones in one step.
//
//   - An emptied batch keeps its header if it is the first of a leader epoch, among a producer's last five, or the
//     log's last. So epochs, sequences and the log end reach a replica that copies the log later, without a file that
//     would have to travel too.
//   - A tombstone goes delete.retention.ms after the values before it. A follower that missed it would keep the value,
//     so fetch responses carry [Partition.Erased], and a follower whose log ends below that copies the log anew.
//   - Aborted records go with the next run and supersede nothing. A marker goes like a tombstone once nothing is left
//     of its transaction, but a producer's last one stays.
package partition
