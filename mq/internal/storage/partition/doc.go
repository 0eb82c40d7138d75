// Package partition keeps one replica's log of one partition: Kafka record
// batches in a wal.Log, keyed by base offset, in the form in which they
// arrived.
//
// A Partition knows offsets, leader epochs and producers. The high watermark and the other replicas belong to package
// replicastate.
//
// # Use
//
// Open is cheap and writes nothing. [Partition.StartEpoch] makes the replica the
// leader of an epoch and [Partition.Follow] a follower; then
// [Partition.Inspect] reads what a producer sent and [Partition.AppendAsLeader]
// assigns offsets, or [Partition.AppendAsFollower] takes what the leader has.
// Every append and truncation carries the epoch it belongs to, and is refused in
// any other. [Partition.SyncedEnd] tells how far the log is durable.
//
// The first batch of a transaction needs a number from [Transactions.GuardSequence], which the caller takes before it
// asks the coordinator to confirm the transaction. [Partition.AppendMarker] ends the transaction.
// [Transactions.LastStable] and [Reader.ReadCommitted] serve consumers that read only committed records.
//
// # State and log
//
// The state consists of the leader epochs, each producer's last batches, the open and aborted transactions, and a
// sparse time index. Invariant: replaying the batches' headers in order rebuilds it. So checkpoints of the state only
// save time. Open ignores a checkpoint that is missing, damaged or ahead of the log, and a truncation first removes the
// checkpoints above the new end. Compaction and thinning keep the headers that a replay needs.
//
// The one exception is the start of an epoch without batches. Only that epoch's leader needs it, and records it anew.
//
// Producers outlive their batches. A checkpoint is written before batches are deleted, and a follower that starts over
// gets [Partition.ProducersBelow] from its leader.
//
// # Files
//
//	meta        topic id, log start offset, whether the log may be ahead of state,
//	            how far it is compacted
//	new         empty: meta still has its first content, which may not be synced
//	state       checkpoint of the state at some offset; state.old the one before
//	producers   what batches below some offset said of their producers, if the log
//	            was copied or cut after they were deleted
//	ages        times of appends, for producers' expiry; where retention stops
//	            believing timestamps in the future. Written only when needed
//	damaged     the cause of known damage
//	log/        the wal, whose manifest has each segment's first and last append
//
// A clean Close leaves a checkpoint at the log end and says so in meta, so that the next Open need not touch the log.
// Before the first change to the log, meta gets the dirty flag. [Partition.Unclean] reports whether Open has found that
// flag.
//
// # Concurrency
//
// All methods may be called concurrently. Changes take turns through ioMutexes, for which readers of an open log do not
// wait. No other mutex is held across I/O.
//
// # Parts
//
// Two types lie at the bottom: logStore has the files and their locks, and liveState has the state in memory. The
// exported fields of [Partition] are the parts above them, each with one job. No part refers to the Partition.
package partition
