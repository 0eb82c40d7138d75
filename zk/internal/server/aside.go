package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file sets aside what a server cannot keep, and rejoins the ensemble: entries that the others have continued
// without, and damaged files. See "Disks that go back" and "Damaged files" in DESIGN.md.

// gapsProperty lists the newest gapsMax places where the history skips epochs, as elections do that have not heard all
// voters. Each is the last zxid before the gap (8 bytes) and the epoch after it (4 bytes). A server that receives a
// snapshot uses the list to find which of its own entries the snapshot lacks.
const (
	gapsProperty = "epoch-gaps"
	gapBytes     = 8 + 4
	gapsMax      = 256
)

// gapsOf returns the gaps in the history of a leader's snapshot, which may be nil.
func gapsOf(snapshot zab.Snapshot) (gaps []txnlog.Gap) {
	installed, ok := snapshot.(*installedSnapshot)
	if !ok {
		return nil
	}
	for b := installed.tree.Property(gapsProperty); len(b) >= gapBytes; b = b[gapBytes:] {
		gaps = append(gaps, txnlog.Gap{After: zab.Zxid(binary.BigEndian.Uint64(b)), Epoch: binary.BigEndian.Uint32(b[8:])})
	}
	return gaps
}

// setAside saves and reports the entries that the leader lacks, before the caller removes them. The caller must be the
// store's only writer.
func (s *Server) setAside(tail txnlog.Tail) error {
	tail.AppendEntry = appendEntryText
	a, err := s.store.Load().SetAside(tail, time.Now())
	if err != nil {
		return fmt.Errorf("setting aside the entries above %v: %w", a.After, err)
	}
	if len(a.Files) == 0 {
		return nil
	}
	attrs := []any{"after", a.After.String(), "last", a.Last.String(), "entries", a.Entries, "files", a.Files}
	if a.Acknowledged {
		s.stats.historiesSetAside.Add(1)
		s.log.Error("the ensemble has gone on without writes that this server holds and that may have been acknowledged: they are set aside. "+
			"Another server may have started from an older copy of its directory, or with a shortened log, while this one was away", attrs...)
	} else {
		s.log.Info("proposals that were never committed are set aside", attrs...)
	}
	s.pruneAside()
	return nil
}

func (s *Server) pruneAside() {
	if err := s.store.Load().PruneAside(time.Now()); err != nil {
		s.log.Warn("old files of entries that were set aside are not removed", "err", err)
	}
}

// appendEntryText appends a line that describes an entry, with strings quoted as Go does. It leaves out credentials and
// the values of the servers' own properties.
func appendEntryText(dst []byte, e zab.Entry) []byte {
	dst = fmt.Appendf(dst, "zxid=%#x", int64(e.Zxid))
	var txn tree.Txn
	_, body, err := cutEnvelope(e.Data)
	if err == nil {
		err = tree.DecodeTxn(body, &txn)
	}
	if err != nil {
		return fmt.Appendf(dst, " undecodable %q\n", e.Data)
	}
	dst = fmt.Appendf(dst, " time=%s session=%#x", time.UnixMilli(txn.Time).UTC().Format(time.RFC3339Nano), uint64(txn.Session))
	switch txn.Kind {
	case tree.KindOp:
		dst = appendOpText(dst, &txn.Op)
	case tree.KindMulti:
		dst = append(dst, " multi"...)
		for i := range txn.Ops {
			dst = appendOpText(append(dst, " |"...), &txn.Ops[i])
		}
	case tree.KindCreateSession:
		dst = append(dst, " createSession"...)
	case tree.KindAttachSession:
		dst = append(dst, " attachSession"...)
	case tree.KindCloseSession:
		dst = append(dst, " closeSession"...)
	case tree.KindSetProperty:
		dst = fmt.Appendf(dst, " setProperty name=%q", txn.Name)
	default:
		dst = append(dst, " nothing"...)
	}
	return append(dst, '\n')
}

func appendOpText(dst []byte, op *jute.Op) []byte {
	dst = fmt.Appendf(dst, " %v path=%q", op.Type, op.Path)
	switch op.Type {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		return fmt.Appendf(dst, " data=%q flags=%d ttl=%d acl=%q", op.Data, op.Flags, op.TTL, fmt.Sprint(op.ACL))
	case jute.OpSetData:
		dst = fmt.Appendf(dst, " data=%q", op.Data)
	case jute.OpSetACL:
		dst = fmt.Appendf(dst, " acl=%q", fmt.Sprint(op.ACL))
	}
	return fmt.Appendf(dst, " version=%d", op.Version)
}

// startWait is how long a newly started server delays an election for voters that it has not heard from.
const startWait = 3 * time.Second

// asidePruneInterval is the time between checks of the age of set-aside entries.
const asidePruneInterval = time.Hour

// asideState is the loop's state for setting entries aside and starting over.
type asideState struct {
	diverged *zab.DivergedError // why the peer has failed, until startOver has replaced it
	pruneAt  time.Duration      // since started
	awaited  []zab.ServerID     // voters that elections have been waiting for since the start

	damage   []*txnlog.Damage // found, and to be mended from memory
	broken   error            // the damage that made the peer fail, until repairIfDue has replaced it
	repairAt time.Duration    // since started: the next repair begins no earlier
}

// noteGap proposes a record of the gap if a new leader's epoch has skipped others.
func (s *loop) noteGap() {
	last := s.lead.history
	if last == 0 || s.role.Epoch-last.Epoch() < zab.EpochGapMin {
		return
	}
	old := s.tree.Load().Property(gapsProperty)
	value := append([]byte(nil), old[max(0, len(old)-(gapsMax-1)*gapBytes):]...)
	value = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(value, uint64(last)), s.role.Epoch)
	s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: gapsProperty, Value: value})
}

// pruneAsideIfDue enforces the age limit, first right after the start.
func (s *loop) pruneAsideIfDue(now time.Duration) {
	if now >= s.pruneAt && !s.taskRunning {
		s.pruneAt = now + asidePruneInterval
		s.startDiskTask(s.pruneAside, func(*loop) {})
	}
}

// noteAwaited logs that an election waits for voters.
func (s *loop) noteAwaited() {
	awaited := s.peer.Awaited()
	if len(awaited) > 0 && len(s.awaited) == 0 {
		s.log.Info("this server has just started, and waits for all voters before it helps to elect a leader", "missing", awaited, "at most", startWait)
	}
	s.awaited = awaited
}

// mayStartOver reports whether the peer failed because a leader of this same ensemble has a different history. If so,
// startOver will replace the peer. Nothing is removed for a leader that does not identify its ensemble (R16).
func (s *loop) mayStartOver(err error) bool {
	d, ok := errors.AsType[*zab.DivergedError](err)
	if !ok {
		return false
	}
	info, connected := s.peerInfos[d.Leader]
	if connected && !s.sameEnsemble(info) {
		return false
	}
	s.diverged = d
	return true
}

// storeInUse reports whether a write, a snapshot or a task is in progress.
func (s *loop) storeInUse() bool { return s.writing != nil || s.snapshotting || s.taskRunning }

// startOver sets aside the entries that the leader lacks, empties the data directory and the tree, and rejoins the
// ensemble empty. It does nothing while a write or a snapshot is in progress.
func (s *loop) startOver() {
	d := s.diverged
	if d == nil || s.storeInUse() {
		return
	}
	s.diverged = nil
	rec, _ := s.peer.Recovered()
	if !s.sameEnsemble(s.peerInfos[d.Leader]) {
		s.startProtocol(rec) // the leader has gone meanwhile: the next one decides
		return
	}
	err := s.await(func() error {
		return s.setAside(txnlog.Tail{After: d.After, Gaps: gapsOf(d.Snapshot), Committed: d.Committed, Epoch: d.Epoch})
	})
	if err == nil {
		// The server keeps its vote: the leader's history is on the disks of a quorum without this server.
		err = s.await(func() error { return s.store.Load().Clear(zab.Epochs{Accepted: d.Epoch, Voter: rec.HasEpochs}) })
	}
	if s.mayRepair(err) {
		return
	}
	if err != nil {
		s.fail(fmt.Errorf("zk: %w: %w", d, err))
		return
	}
	s.accepting = d.Epoch
	s.goLive(tree.New(s.treeConfig()))
	s.startProtocol(zab.Recovered{HasEpochs: rec.HasEpochs, AcceptedEpoch: d.Epoch})
}

// sameEnsemble reports whether a peer's peerInfo, which may be nil, names this server's ensemble, or this server holds
// nothing that a client of another ensemble may have written.
func (s *loop) sameEnsemble(info *peerInfo) bool {
	own := &s.identity
	noClientWrites := !own.sure && !own.imported
	return info != nil && (info.ensemble == own.id || info.movedFrom(own.id) != 0 || noClientWrites)
}

// repairPause is the least time between two repairs of a running server, whose disk may spoil every copy.
const repairPause = 10 * time.Second

const majorityRemedy = "If no majority is whole, a person decides what may be lost: with the servers stopped, vivarium repair DIR shows how far each " +
	"damaged directory reaches, and keeps that with -apply; -survivor (zk.Recover) then makes the directory with the highest zxid " +
	"the whole truth, and the other servers start with their directories moved away"

// lone reports whether no other server can have a copy of this one's history.
func (s *Server) lone() bool {
	voters, _, _ := txnlog.Voters(s.cfg.FS, s.cfg.DataDir) // if unknown, the configuration decides
	return !s.cfg.othersVote() || slices.Equal(voters, []zab.ServerID{zab.ServerID(s.cfg.ID)})
}

// explainDamage adds the remedy to the error of damage that the server cannot repair. It returns other errors as they
// are.
func (s *Server) explainDamage(err error) error {
	if !txnlog.IsDamage(err) {
		return err
	}
	dirs := s.directory()
	if s.cfg.DataLogDir != "" { // without it the command would give up the whole log
		dirs += " " + s.cfg.DataLogDir
	}
	return fmt.Errorf("zk: the files of server %d are damaged, and it knows no other server that has a copy: %w. "+
		"vivarium repair %s lists the damage, and with -apply keeps what is whole", s.cfg.ID, err, dirs)
}

// checkRecovered returns an error if the opened directory is too damaged to start from. A lone server has no peer to
// copy from, so it refuses an incomplete history unless an operator has salvaged it.
func (s *loop) checkRecovered(store *txnlog.Store, rec *zab.Recovered) error {
	s.damage = store.Found()
	last := rec.Snapshot
	if n := len(rec.Entries); n > 0 {
		last = rec.Entries[n-1].Zxid
	}
	damaged := func(format string, args ...any) error {
		return &txnlog.Damage{Path: s.cfg.DataDir, Err: fmt.Errorf("%s: %s", s.cfg.DataDir, fmt.Sprintf(format, args...))}
	}

	if (rec.Repairing || last < rec.EpochStart) && s.lone() {
		voters, _, _ := txnlog.Voters(s.cfg.FS, s.cfg.DataDir) // if unknown, the configuration has decided
		switch {
		case len(voters) > 1:
			return damaged("the servers %v hold its history too: list them in its configuration", voters)
		case !rec.Repairing:
			return damaged("the history ends at %v, and was durable up to %v", last, rec.EpochStart)
		case !store.Salvaged():
			return damaged("damaged files were set aside, and nothing has taken their place")
		}
		if err := store.SetEpochs(zab.Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch, Voter: true}); err != nil {
			return err
		}
		rec.HasEpochs, rec.Repairing = true, false
	}

	mayVote := rec.HasEpochs || rec.Bootstrap || rec.Newcomer
	if last != 0 && !mayVote && !s.cfg.othersVote() {
		return damaged("the file epochs is missing")
	}
	if rec.Repairing && store.Salvaged() {
		return damaged("it holds what vivarium repair has kept, which the other servers may not have")
	}
	if !s.repairing.Swap(rec.Repairing) && rec.Repairing {
		s.log.Info("the server goes on with its repair: it does not vote until it has a verified copy of the leader's znodes")
	}
	return nil
}

// abandon sets all of the history aside because of damage. The store is closed.
func (s *Server) abandon(damage error) error {
	if err := txnlog.Abandon(s.storeConfig(), time.Now()); err != nil {
		return err
	}
	s.repairing.Store(true)
	s.log.Error("the server's files are damaged: it has set them aside, and copies the znodes from a leader that is elected without it",
		"damage", damage, "directory", s.directory())
	return nil
}

// mayRepair reports whether a write has failed because of damage that other servers can make up for. If so, repairIfDue
// will replace the peer.
func (s *loop) mayRepair(err error) bool {
	if !txnlog.IsDamage(err) || s.lone() {
		return false
	}
	s.broken = err
	return true
}

// repairIfDue sets a running server's damaged history aside and restarts the protocol without data. It does nothing
// while the store is in use.
func (s *loop) repairIfDue(now time.Duration) {
	if s.broken == nil || now < s.repairAt || s.storeInUse() {
		return
	}
	s.repairing.Store(true)
	s.checkReadOnly(now)
	s.goLive(tree.New(s.treeConfig()))
	s.watchdog.Enter()
	_ = s.store.Load().Close() // its files are given up
	s.watchdog.Leave()
	err := s.await(func() error { return s.abandon(s.broken) })
	if err == nil {
		err = s.await(func() error {
			store, _, err := s.openStore()
			if err == nil {
				s.store.Store(store)
			}
			return err
		})
	}
	if err != nil {
		s.fail(fmt.Errorf("zk: repair of %s: %w", s.cfg.DataDir, err))
		return
	}
	s.broken, s.damage, s.repairAt, s.pruneAt = nil, nil, now+repairPause, now
	s.voters, s.votersSet, s.accepting, s.toldNew, s.yielding = nil, false, 0, false, false
	s.startProtocol(zab.Recovered{})
}

// endRepair notes that the server has its vote again, which the store grants only to a verified copy.
func (s *loop) endRepair() {
	if s.repairing.Swap(false) {
		s.stats.repairs.Add(1)
		s.log.Info("the server is repaired: it has a verified copy of the znodes, and votes again")
	}
}

// onDamage takes note of damaged files whose content the server has in memory.
func (s *loop) onDamage(found ...*txnlog.Damage) {
	for _, d := range found {
		if !slices.ContainsFunc(s.damage, func(known *txnlog.Damage) bool { return known.Path == d.Path }) {
			s.damage = append(s.damage, d)
		}
	}
}

// mend is the replacement of damaged files from memory. Its snapshot is written beside the log, so that the server goes
// on acknowledging however large the tree is.
type mend struct {
	found  []*txnlog.Damage
	tree   *tree.Tree
	memory txnlog.Memory // its entries are those that have been applied since the snapshot
	saved  bool
	err    error
}

// mendIfDue begins or ends a mend. It does either only while memory holds exactly what is durable. The server keeps its
// vote, since it has forgotten nothing. After a failure the next scrub finds the damage again.
func (s *loop) mendIfDue() {
	m := s.mend
	untrusted := s.poll.disputed || s.role.State == zab.Failed
	cannotBegin := len(s.damage) == 0 || s.snapshotting || untrusted
	mustAbandon := func() bool { return m.err != nil || m.tree != s.tree.Load() || untrusted }
	switch {
	case m == nil && cannotBegin:
		return
	case m != nil && !m.saved, s.taskRunning:
		return
	case m != nil && mustAbandon():
		s.mend, s.snapshotting = nil, false
		if m.err != nil {
			s.log.Error(mendFailed, "damage", m.damage(), "err", m.err)
		}
		return
	}
	rec, idle := s.peer.Recovered()
	switch {
	case !idle || rec.Snapshot != s.applied:
	case m == nil:
		s.beginMend()
	default:
		m.memory.Entries = append(m.memory.Entries, rec.Entries...)
		s.endMend(m)
	}
}

const mendFailed = "the server's files are damaged, and it could not write new ones yet"

func (m *mend) damage() (all error) {
	for _, d := range m.found {
		all = errors.Join(all, d)
	}
	return all
}

// beginMend starts the goroutine that saves a mend's snapshot.
func (s *loop) beginMend() {
	m, snap, z := &mend{found: s.damage, tree: s.tree.Load()}, s.newSnapshot(nil), s.applied
	m.memory.Applied = z
	s.mend, s.damage, s.snapshotting = m, nil, true
	s.goroutines.Go(func() {
		defer snap.release()
		err := s.store.Load().PrepareMend(m.found, z, snap.writeTo, time.Now())
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			m.saved, m.err = true, err
			s.mendIfDue()
		}})
	})
}

// endMend has the disk goroutine put new files in the place of the damaged ones.
func (s *loop) endMend(m *mend) {
	s.mend = nil
	damage := m.damage()
	s.startDiskTask(func() { m.err = s.store.Load().Mend(m.found, m.memory, time.Now()) }, func(s *loop) {
		s.snapshotting = false
		if m.err != nil {
			s.log.Error(mendFailed, "damage", damage, "err", m.err)
			return
		}
		s.damage = nil   // reports made meanwhile concern the old files, or the next scrub repeats them
		if s.votersSet { // the file of voters may have been among the damaged ones
			s.votersSet = false
			s.setVoters(s.voters)
		}
		s.stats.repairs.Add(1)
		s.log.Error("the server's files were damaged: it has set them aside, and written new ones from memory", "damage", damage, "directory", s.directory())
	})
}

// scrubPauseBytes sets the pause between two passes of the scrub: the time that it would take to read so much.
const scrubPauseBytes = 600 << 20

// scrub is the goroutine that reads the server's files slowly, again and again. Its first pause is a tenth of the
// others, since the process may not live long.
func (s *Server) scrub() {
	rate := s.cfg.ScrubBytesPerSecond
	if rate < 0 {
		return
	}
	takes := func(bytes int) time.Duration {
		return time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
	}
	owed := 0
	pace := func(bytes int) error {
		owed += bytes
		if takes(owed) < beat.IdlePeriod {
			return s.ctx.Err()
		}
		defer func() { owed = 0 }()
		return retry.Sleep(s.ctx, takes(owed))
	}
	pause := min(max(takes(scrubPauseBytes), time.Second), time.Hour)
	for wait := pause / 10; retry.Sleep(s.ctx, beat.Within(wait)) == nil; wait = pause {
		s.pace.WaitWhileIdle(s.ctx)
		store, repairs := s.store.Load(), s.stats.repairs.Load()
		if found := store.Scrub(pace); len(found) > 0 {
			s.inbox.push(event{kind: eventCall, call: func(s *loop) {
				if s.store.Load() == store && s.stats.repairs.Load() == repairs { // or the pass has seen former files
					s.onDamage(found...)
				}
			}})
		}
	}
}
