// Package logdir manages a broker's data directories: whose they are, whether their contents can be trusted after a
// start, which of them each replica lives in, and whether they are online and have free space. The logs in them
// belong to package partition.
//
// A [Set] owns the assignment of replicas to directories. A [Dir] owns its lock, its flusher and the small files
// beside the topics (identity, clean mark, boot, relaxed topics, moves, high watermarks, reserve).
//
// The package starts no goroutine except the flusher's. Its user runs [Dir.Watch] and [Dir.WatchSpace].
package logdir
