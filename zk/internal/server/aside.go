package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server's disk may be an older copy, or may have lost synced entries. This file sets aside the entries that the
// ensemble has continued without, and rejoins it. See "Disks that go back" in DESIGN.md.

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
	a, err := s.store.SetAside(tail, time.Now())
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
	if err := s.store.PruneAside(time.Now()); err != nil {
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
	if now >= s.pruneAt && s.writing == nil {
		s.pruneAt = now + asidePruneInterval
		s.pruneAside()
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
	card, connected := s.cards[d.Leader]
	if connected && !s.sameEnsemble(card) {
		return false
	}
	s.diverged = d
	return true
}

// startOver sets aside the entries that the leader lacks, empties the data directory and the tree, and rejoins the
// ensemble empty. It does nothing while a write or a snapshot is in progress.
func (s *loop) startOver() {
	d := s.diverged
	if d == nil || s.writing != nil || s.snapshotting {
		return
	}
	s.diverged = nil
	rec, _ := s.peer.Recovered()
	if !s.sameEnsemble(s.cards[d.Leader]) {
		s.startProtocol(rec) // the leader has gone meanwhile: the next one decides
		return
	}
	err := s.setAside(txnlog.Tail{After: d.After, Gaps: gapsOf(d.Snapshot), Committed: d.Committed, Epoch: d.Epoch})
	if err == nil {
		// The server keeps its vote: the leader's history is on the disks of a quorum without this server.
		err = s.store.Clear(zab.Epochs{Accepted: d.Epoch, Voter: rec.HasEpochs})
	}
	if err != nil {
		s.fail(fmt.Errorf("zk: %w: %w", d, err))
		return
	}
	s.accepting = d.Epoch
	s.goLive(tree.New(s.treeConfig()))
	s.startProtocol(zab.Recovered{HasEpochs: rec.HasEpochs, AcceptedEpoch: d.Epoch})
}

// sameEnsemble reports whether a peer's card, which may be nil, names this server's ensemble, or this server holds
// nothing that a client of another ensemble may have written.
func (s *loop) sameEnsemble(card *peerCard) bool {
	own := &s.identity
	return card != nil && (card.ensemble == own.id || !own.sure && !own.imported)
}
