// Package txnlog keeps on disk what a server must not forget: its id, the epochs that it has promised, its history, and
// snapshots of its tree.
//
//	myid              the server's id; a directory of another server is refused
//	lock              held while a server runs
//	initialize        the bootstrap mark (R3): the directory is empty because the ensemble is new
//	epochs            accepted and current epoch, whether the server may vote (the voter mark), where the log ended
//	                  when the current epoch began, the server's id, and a checksum
//	clearing          the epochs that a Clear in progress will leave
//	voters            the servers whose votes have counted; no other server has acknowledged anything
//	snapshot.<zxid>   an exact snapshot: the tree at that zxid, sixteen hex digits
//	base.<zxid>       empty: log/ must exist and hold all entries after that zxid
//	reserve           space that is held back, see package space
//	log/              a wal of entries, keyed by zxid
//	log-elsewhere     empty: log/ is in a directory of its own
//	log.new/          a complete log that Rewrite has built to replace log/
//	set-aside/        entries and snapshots that a leader lacked, see SaveTail
//	aside-<time>.*    damaged files, under their former names
//	damaged-<time>    empty: Abandon is moving all files aside
//	repairing-<time>  empty: Abandon has finished, and no new copy is verified yet (R19)
//	salvaged          empty: the history is what Salvage has kept
//
// Each durable write is one call, returns when it is durable, and leaves the directory valid wherever a crash falls:
//
//   - A snapshot is written under a temporary name, synced and renamed before the log is emptied.
//   - Entries at or below the snapshot that is loaded are not replayed.
//   - The epochs are one file, replaced atomically.
//
// A write that has failed may be called again. The Store then opens the log anew and cuts what the failed call may have
// appended (log.go), so it never trusts a second sync of the same data.
//
// An error that shows missing or wrong bytes is a *Damage. There are three remedies: Abandon if other servers have the
// history (abandon.go), Rewrite if this one has it in memory (scrub.go, rewrite.go), and Salvage if no server has it
// (salvage.go).
//
// A Store belongs to one goroutine. SaveSnapshot, PrepareRewrite, Purge, Roll, Compact, MissingEntries, SetVoters and
// Scrub may run concurrently with that goroutine.
package txnlog
