package server

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A new leader can make a server remove the end of its log: the tail. Normally those entries were never committed. But
// if another server's disk went back in time, they may have been acknowledged. So the server first saves a tail in
// files that an operator can read. See "Disks that go back" in DESIGN.md.

// An election that has not heard from all voters skips some epochs, which leaves a gap in the history. gapsProperty
// lists the newest gapsMax gaps, each as the last zxid before it (8 bytes) and the epoch after it (4 bytes). A server
// that receives a snapshot uses the list to find which of its own entries the snapshot lacks.
const (
	gapsProperty = "epoch-gaps"
	gapBytes     = 8 + 4
	gapsMax      = 256
)

// gapsOf returns the gaps in the history of a leader's snapshot, which may be nil.
func gapsOf(snap zab.Snapshot) (gaps []txnlog.Gap) {
	installed, ok := snap.(*snapshot.Received)
	if !ok {
		return nil
	}
	for b := installed.Tree.Property(gapsProperty); len(b) >= gapBytes; b = b[gapBytes:] {
		gaps = append(gaps, txnlog.Gap{After: zab.Zxid(binary.BigEndian.Uint64(b)), Epoch: binary.BigEndian.Uint32(b[8:])})
	}
	return gaps
}

// saveTail saves and reports the entries that the leader lacks, before the caller removes them. The caller must be the
// store's only writer.
func (d *diskWriter) saveTail(tail txnlog.Tail) error {
	tail.AppendEntry = logentry.AppendText
	saved, err := d.store.Load().SaveTail(tail, time.Now())
	if err != nil {
		return fmt.Errorf("setting aside the entries above %v: %w", saved.After, err)
	}
	if len(saved.Files) == 0 {
		return nil
	}
	attrs := []any{"after", saved.After.String(), "last", saved.Last.String(), "entries", saved.Entries, "files", saved.Files}
	if saved.Acknowledged {
		d.stats.HistoriesSetAside.Add(1)
		d.log.Error("the ensemble has continued without writes that this server holds and that may have been acknowledged: they are set aside. "+
			"Another server may have started from an older copy of its directory, or with a shortened log, while this server was down", attrs...)
	} else {
		d.log.Info("proposals that were never committed are set aside", attrs...)
	}
	d.pruneTails()
	return nil
}

func (d *diskWriter) pruneTails() {
	if err := d.store.Load().PruneSaved(time.Now()); err != nil {
		d.diskLog.Warn("old files of entries that were set aside are not removed", "err", err)
	}
}
