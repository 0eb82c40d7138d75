// Package logdir manages a broker's data directories: whose they are, whether their contents can be trusted after a
// start, which of them each replica lives in, and whether they are online and have free space. The logs in them
// belong to package partition.
//
// A [Set] owns the assignment of replicas to directories. A [Dir] owns its lock, its flusher and the small files beside
// the topics (identity, clean shutdown, boot, relaxed topics, moves, high watermarks, reserve, scrub position). If one
// of those is damaged, the start assumes the content under which it trusts the replicas least. Only the cluster or an
// operator's repair can confirm a damaged identity (identity.go, consent.go). damage.go quarantines damaged replicas,
// and forgotten.go finds the topics that the ensemble has lost.
//
// The package starts no goroutine except the flusher's. Its user runs [Dir.Watch] and [Dir.WatchSpace], and calls
// [Dir.Tick]. A directory that has gone offline comes back as a new Dir (return.go).
//
// A Dir counts the outstanding calls of its disk, and so notices one that hangs (stall.go). Regular test writes alone
// would keep idle disks busy, and miss a hang of a single log.
//
// Each directory has its own id, and the broker registers all ids. Registering each replica's directory would cost a
// write for each replica. A start trusts a replica's files if their directory is registered, and no directory that was
// in use later is absent. The files boot and mount tell whether the page cache has survived (boot.go).
//
// Each directory holds back 8 MiB for the time when its disk is full; see package reserve.
package logdir
