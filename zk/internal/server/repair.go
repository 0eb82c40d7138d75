package server

import (
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A repair replaces a damaged history by a copy from the leader. The server has then forgotten what it acknowledged, so
// it must not vote until the copy is complete. See "Damaged files" in DESIGN.md.
//
//  1. The start finds damage (checkRecovered), or a write does (damageToRepair). A server that has the only copy stops.
//  2. The server moves its files out of the way (abandonFiles), and runs the protocol without data.
//  3. A leader synchronizes it, and it votes again (endRepair).
//
// If memory still holds what the damaged files held, no repair is needed: see rewrite.go.

// repairState is the loop's state for damaged files.
type repairState struct {
	damageToRewrite []*txnlog.Damage // damaged files that wait to be rewritten from memory
	rewrite         *rewrite         // the rewrite in progress, or nil
	damageToRepair  error            // the damage that made the protocol fail, until repairIfDue has restarted it
	nextRepairAt    time.Duration    // the uptime before which no further repair begins
}

// repairPause is the least time between two repairs of a running server, whose disk may spoil every copy.
const repairPause = 10 * time.Second

// checkRecovered returns an error if the opened directory is too damaged to start from. There are three cases:
//  1. The history is incomplete, and the server is lone: it has no peer to copy from. It starts only from a "salvage",
//     the readable part that an operator has kept with the offline command vivarium repair.
//  2. The server has a history but has lost its right to vote, and no other voter can restore that right.
//  3. The history is a salvage, but the server has peers, whose history may differ.
func (s *loop) checkRecovered(store *txnlog.Store, rec *zab.Recovered) error {
	s.damageToRewrite = store.DamageAtOpen()
	last := rec.Snapshot
	if n := len(rec.Entries); n > 0 {
		last = rec.Entries[n-1].Zxid
	}

	lostSyncedEntries := last < rec.EpochStart       // the log had reached EpochStart when the current epoch began
	incomplete := rec.Repairing || lostSyncedEntries // Repairing: files were set aside, and no copy has replaced them
	if incomplete && datadir.IsOnlyCopy(&s.cfg) {    // case 1
		if err := s.adoptSalvaged(store, rec, last); err != nil {
			return err
		}
	}

	// The right to vote is a mark in the file named "epochs". A new server (Bootstrap, Newcomer) needs none.
	mayVote := rec.HasVoterMark || rec.Bootstrap || rec.Newcomer
	if last != 0 && !mayVote && !s.cfg.OthersVote() { // case 2
		return s.damagef("the file epochs is missing")
	}
	if rec.Repairing && store.Salvaged() { // case 3: for a lone server, adoptSalvaged has cleared Repairing
		return s.damagef("it holds what vivarium repair has kept, which the other servers may not have")
	}
	wasRepairing := s.repairing.Swap(rec.Repairing)
	if rec.Repairing && !wasRepairing {
		s.log.Info("the server resumes its repair: it does not vote until it has a verified copy of the leader's znodes")
	}
	return nil
}

// adoptSalvaged gives a lone server its vote back if its history, which ends at last, is a salvage. Otherwise it fails.
func (s *loop) adoptSalvaged(store *txnlog.Store, rec *zab.Recovered, last zab.Zxid) error {
	voters, _, _ := txnlog.Voters(s.cfg.FS, s.cfg.DataDir) // if unknown, trust the configuration: it has no peers
	switch {
	case len(voters) > 1: // the configuration names no other voter, but the stored membership does
		return s.damagef("the servers %v are members of this server's ensemble: list them in its configuration", voters)
	case !rec.Repairing: // a salvage would have set Repairing, so the log has simply lost its end
		return s.damagef("the log ends at %v, but was durable up to %v", last, rec.EpochStart)
	case !store.Salvaged():
		return s.damagef("damaged files were set aside, and have not been replaced yet")
	}
	if err := store.SetEpochs(zab.Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch, VoterMark: true}); err != nil {
		return err
	}
	rec.HasVoterMark = true
	rec.Repairing = false
	return nil
}

func (s *loop) damagef(format string, args ...any) error {
	return &txnlog.Damage{Path: s.cfg.DataDir, Err: fmt.Errorf("%s: %s", s.cfg.DataDir, fmt.Sprintf(format, args...))}
}

// abandonFiles moves the damaged history out of the way, and begins a repair. The store must be closed.
func (s *Server) abandonFiles(damage error) error {
	if err := txnlog.Abandon(s.disk.storeConfig(), time.Now()); err != nil {
		return err
	}
	s.repairing.Store(true)
	s.log.Error("the server's files are damaged: it has set them aside, and copies the znodes from a leader that is elected without it",
		"damage", damage, "directory", s.cfg.DataDir)
	return nil
}

// isRepairable reports whether err is damage that a copy from other servers can repair.
func (s *loop) isRepairable(err error) bool {
	return txnlog.IsDamage(err) && !datadir.IsOnlyCopy(&s.cfg)
}

// repairIfDue sets a running server's damaged history aside and restarts the protocol without data. It does nothing
// while the store is in use.
func (s *loop) repairIfDue(now time.Duration) {
	if s.damageToRepair == nil || now < s.nextRepairAt || s.storeInUse() {
		return
	}
	s.repairing.Store(true)
	s.checkReadOnly(now) // ends read-only mode, so that no client reads the empty tree
	s.replaceTree(tree.New(s.cfg.TreeConfig()))
	if err := s.replaceStore(); err != nil {
		s.fail(fmt.Errorf("zk: repair of %s: %w", s.cfg.DataDir, err))
		return
	}

	s.damageToRepair = nil
	s.damageToRewrite = nil
	s.nextRepairAt = now + repairPause
	s.pruneTailsAt = now // as after any start, delete the old copies of truncated log tails
	// The server starts over as one with an empty directory.
	s.voters = nil
	s.votersKnown = false
	s.acceptingEpoch = 0
	s.bootstrapVote = false
	s.mustDiscardHistory = false
	s.startProtocol(zab.Recovered{})
}

// replaceStore closes the damaged store, moves its files out of the way, and opens an empty store.
func (s *loop) replaceStore() error {
	s.disk.watchdog.Enter()         // disconnects clients and peers if Close hangs
	_ = s.disk.store.Load().Close() // its files are given up
	s.disk.watchdog.Leave()
	if err := s.writeBlocking(func() error { return s.abandonFiles(s.damageToRepair) }); err != nil {
		return err
	}
	return s.writeBlocking(func() error {
		store, _, err := s.disk.openStore()
		if err != nil {
			return err
		}
		s.disk.store.Store(store)
		return nil
	})
}

// endRepair notes that the server has its vote again, which the store grants only to a verified copy.
func (s *loop) endRepair() {
	if s.repairing.Swap(false) {
		s.stats.Repairs.Add(1)
		s.log.Info("the server is repaired: it has a verified copy of the znodes, and votes again")
	}
}
