package server

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server's disk may be an older copy, or may have lost synced entries. This file has the copying of entries that the
// ensemble has gone on without. See "Disks that go back" in DESIGN.md.

// gapsProperty lists the newest gapsMax places at which the history skips epochs, as elections do that have not heard
// all voters: for each the last zxid before the gap (8 bytes) and the epoch behind it (4). A server that is sent a
// snapshot tells by it which of its own entries the snapshot lacks.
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

// setAside keeps and reports the entries that the leader lacks, before the caller removes them. The caller has the
// store's write side.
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
