// Package txnlog keeps on disk what a server must not forget: who it is, which epochs it has promised, its history, and
// snapshots of its tree.
//
//	myid              the server's id; a directory of another server is refused
//	lock              held while a server runs
//	initialize        the bootstrap mark (R3): the directory is empty because the ensemble is new
//	epochs            accepted and current epoch, the voter mark of R3, where the log ended when the current epoch
//	                  began, the server's id, and a checksum
//	clearing          the epochs that a Clear in progress will leave
//	voters            whose votes have counted for the history; of anybody else nothing can be lost
//	snapshot.<zxid>   an exact snapshot: the tree at that zxid, sixteen hex digits
//	base.<zxid>       empty: log/ was made, and holds all behind that zxid, so that a lost log or snapshot is noticed
//	reserve           space that is held back, see package space
//	log/              a wal of entries, keyed by zxid
//	log-elsewhere     empty: log/ is in a directory of its own
//	log.new/          a complete log that Mend has built to replace log/
//	set-aside/        entries and snapshots that a leader lacked, see SetAside
//	aside-<time>.*    damaged files, under their former names
//	damaged-<time>    empty: Abandon is moving all files aside
//	repairing-<time>  empty: it has done so, and no new copy is verified yet (R19)
//	salvaged          empty: the history is what Salvage has kept
//
// Each durable write is one call, returns when it is durable, and leaves the directory valid wherever a crash falls:
//
//   - A snapshot is written under a temporary name, synced and renamed before the log is reset behind it.
//   - Entries at or below the snapshot that is loaded are not replayed.
//   - The epochs are one file, replaced atomically.
//
// A write that has failed may be called again. The Store then opens the log anew and cuts what the failed call may have
// appended (log.go), so it never trusts a second sync of the same data.
//
// An error that shows missing or wrong bytes is a *Damage. There are three remedies: Abandon if other servers have the
// history (damage.go), Mend if this one has it in memory (scrub.go), and Salvage if no server has it (salvage.go).
//
// A Store belongs to one goroutine. SaveSnapshot, PrepareMend, Purge, Roll, Compact, Behind, SetVoters and Scrub may
// run concurrently with that goroutine.
package txnlog
