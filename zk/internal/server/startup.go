package server

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/admission"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A starting server opens its data directory (load), checks what it finds, and builds the protocol's state from it
// (makeProtocol). Damage begins a repair if other servers have a copy (recover). If the disk is full or failing, the
// server starts without its data, refuses clients, and keeps trying (startLate).

// historyEntriesMax is the number of entries that a server keeps in memory for peers that are catching up. At the
// heaviest load that covers some tenths of a second. historyEntriesIdle is the number kept for peers that are down.
const (
	historyEntriesMax  = 1 << 17
	historyEntriesIdle = 1 << 13
)

// ErrNoState is returned by Start for an empty data directory that no peer can fill; see zk.ErrNoState.
var ErrNoState = errors.New("zk: the data directory holds no state, and no other server is known that could have one")

// isTransient reports whether a start failed because of a full or failing disk, and so may succeed later.
func isTransient(err error) bool {
	failed, _ := errors.AsType[*fs.PathError](err)
	ofWrite := failed != nil && slices.Contains([]string{"write", "sync", "syncdir"}, failed.Op)
	return !txnlog.IsDamage(err) && !errors.Is(err, ErrKilled) && (ofWrite || vfs.Exhausted(err) || syserr.IO.Has(err))
}

// checkOpenDirs returns an error if a directory of the server is world-writable ("open"), and one of the server's files
// in it is a link or belongs to another user. Otherwise it only warns of the first open directory.
func checkOpenDirs(cfg *servercfg.Config) error {
	dirs := []string{cfg.DataDir, cfg.DataLogDir}
	isOwn := func(name string) bool { return txnlog.IsOwnName(name) || name == admission.LedgerFile }
	for _, dir := range dirs {
		if err := opendir.Check(cfg.FS, dir, isOwn); err != nil {
			return fmt.Errorf("zk: %w", err)
		}
	}
	for _, dir := range dirs {
		if opendir.KindOf(cfg.FS, dir) != opendir.Closed {
			opendir.Warn(cfg.FS, dir, cfg.Logger)
			break
		}
	}
	return nil
}

// startLate is the goroutine that starts a server once its disk lets it open the data directory.
func (s *loop) startLate() {
	for failures := 1; retry.Sleep(s.ctx, writeBackoff.Delay(failures)) == nil; failures++ {
		switch err := s.recover(); {
		case err == nil:
			s.disk.clearFailure()
			s.front.steppedAside.set(false) // accept clients again
			s.start()
			return
		case !isTransient(err):
			s.fail(err)
			return
		}
	}
}

// recover reads the data directory. If that is damaged and other servers have copies, it begins a repair.
func (s *loop) recover() error {
	if err := txnlog.Create(s.cfg.FS, s.cfg.DataDir, s.cfg.Bootstrap); err != nil {
		return err
	}
	err := s.load()
	if !s.isRepairable(err) {
		return datadir.ExplainDamage(&s.cfg, err)
	}
	if err := s.abandonFiles(err); err != nil { // moves the damaged files aside
		return datadir.ExplainDamage(&s.cfg, err)
	}
	return datadir.ExplainDamage(&s.cfg, s.load())
}

// load opens the data directory, and builds the protocol's state from it. After an error the directory is closed.
func (s *loop) load() error {
	began := time.Now()
	store, rec, err := s.disk.openStore()
	if err != nil {
		return err
	}
	s.stats.LoadTime.Observe(time.Since(began).Microseconds())
	if err := s.makeProtocol(store, rec); err != nil {
		return errors.Join(err, store.Close())
	}
	s.disk.store.Store(store)
	return nil
}

// makeProtocol creates the zab.Peer. It passes on the entries after the snapshot, of which the protocol decides which
// are committed.
func (s *loop) makeProtocol(store *txnlog.Store, rec zab.Recovered) (err error) {
	if err := s.checkRecovered(store, &rec); err != nil {
		return err
	}
	// A server with an empty directory must either found a new ensemble (Bootstrap), or copy the data of other voters.
	unmarked := !rec.HasVoterMark && !rec.Bootstrap && !rec.Repairing // not marked as a voter, a founder or under repair
	noHistory := rec.Snapshot == 0 && len(rec.Entries) == 0
	empty := unmarked && noHistory
	if empty && s.cfg.Bootstrap {
		rec.Bootstrap = true // an earlier start without Bootstrap created the directory
	} else if empty && !s.cfg.OthersVote() {
		return fmt.Errorf("%w: %s", ErrNoState, s.cfg.DataDir)
	}

	s.peers.OpenAdmission(s.disk.reserves.FS()) // sets up the check of PeerJoinSecret
	if err := s.recoverIdentity(&rec); err != nil {
		return err
	}
	rec.Committed = logentry.CommittedIn(rec.Snapshot, rec.Entries)
	s.applied = rec.Snapshot
	s.digests.Record(s.applied, s.tree.Load().Digest())

	cfg := s.protocolConfig()
	initial := s.initialMembership(&rec)
	s.members.Begin(&initial)
	cfg.Initial = *initial.Zab()
	if s.cfg.ReconfigEnabled {
		cfg.Membership = membership.FromEntry
		rec.Membership = s.cfg.TreeMembership(s.tree.Load())
	} else {
		s.warnOfIgnoredConfig(&rec)
	}

	s.zabConfig = cfg
	s.zab, err = zab.New(cfg, rec)
	if errors.Is(err, zab.ErrRecovered) {
		return &txnlog.Damage{Path: s.cfg.DataDir, Err: fmt.Errorf("%s: %w", s.cfg.DataDir, err)}
	}
	if err != nil {
		return fmt.Errorf("zk: %s: %w", s.cfg.DataDir, err)
	}
	s.recoverRelocation() // decides which peers the server may dial
	s.announceInfo()      // describes this server's history to its peers
	return nil
}

// protocolConfig returns the protocol's timeouts and limits.
func (s *loop) protocolConfig() zab.Config {
	ticks := func(d time.Duration) int { return max(1, int(d/s.tick)) }
	cfg := zab.Config{
		ID: zab.ServerID(s.cfg.ID), Rand: s.rand,
		PingTicks:        ticks(s.cfg.TickTime / 2),
		SyncLimitTicks:   max(ticks(s.cfg.TickTime*time.Duration(s.cfg.SyncLimit)), ticks(s.cfg.TickTime/2)+1), // more than PingTicks
		InitLimitTicks:   ticks(s.cfg.TickTime * time.Duration(s.cfg.InitLimit)),
		FinalizeTicks:    ticks(min(s.cfg.TickTime, 200*time.Millisecond)),
		ResendTicks:      ticks(min(s.cfg.TickTime, 200*time.Millisecond)),
		StartWaitTicks:   ticks(s.voterWait()),
		StallTicks:       ticks(stallLimit),
		WindowEntriesMax: historyEntriesMax, WindowEntriesIdle: historyEntriesIdle,
		// The window is the history in memory. A learner that gets the whole window, and what is proposed meanwhile,
		// must not overflow its link's queue: it would start over for ever.
		WindowBytesMax:   s.cfg.PeerQueueBytesMax / 2,
		InFlightBytesMax: s.cfg.PeerQueueBytesMax / 8,
		LogHistory:       true,
		PersistFirst:     s.cfg.Memory != nil, // log a proposal before sending it, which suits a disk in memory
		CounterMax:       s.cfg.CounterMax,
	}
	if s.cfg.ShortHistory {
		cfg.WindowBytesMax = min(cfg.WindowBytesMax, servercfg.ShortHistoryBytes)
	}
	return cfg
}
