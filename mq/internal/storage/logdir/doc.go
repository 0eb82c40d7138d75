// Package logdir manages a broker's data directories: whose they are, whether their contents can be trusted after a
// start, which of them each replica lives in, and whether they are online and have free space. The logs in them
// belong to package partition.
//
// A [Set] is all directories of a broker, and assigns the replicas to them. A [Dir] is one directory. It owns the lock
// file, the flusher that syncs its logs, and the small files beside the topics, among them:
//
//	broker.json  the identity: the ids of the directory, its broker, its cluster and its redo log
//	clean        exists only between a graceful end and the next start
//	boot, mount  tell whether the page cache, and so unsynced records, have survived since the last process
//	relaxed      the topics that acknowledge records before they are synced
//	offsets      the high watermarks
//	redo         the redo log, through which the partitions share their syncs (redo.go)
//
// # Trust after a start
//
// If one of those files is damaged, the start assumes the worst: for example, that the machine has rebooted, or that
// every topic was relaxed. A damaged identity is replaced only if the broker's last registration in ZooKeeper shows
// that this is safe, or an operator has allowed it by running a repair (identity.go, consent.go).
//
// A disk may have been replaced, or left out for a while. So the broker registers the ids of its directories in
// ZooKeeper; registering each replica's directory would cost a write for each replica. A start trusts a replica's files
// if their directory is registered, and no directory that was in use later is absent. The absent one could have a newer
// copy of the replica.
//
// damage.go moves the files of damaged replicas out of the way. forgotten.go finds the topics that have files here, but
// that ZooKeeper no longer knows.
//
// # Failing disks
//
// The package starts no goroutine except the flusher's. The broker runs [Dir.Watch] and [Dir.WatchSpace], and calls
// [Dir.Tick]. A directory that has gone offline comes back as a new Dir (return.go).
//
// A disk that hangs returns no error, so a Dir measures for how long its file system calls are outstanding (stall.go).
// Regular test writes alone would keep idle disks busy, and miss a hang of a single log.
//
// Each directory holds back 8 MiB for the time when its disk is full; see package reserve.
package logdir
