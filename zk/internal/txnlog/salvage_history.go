package txnlog

import (
	"errors"
	"io/fs"
	"slices"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file is the part of Salvage that reads the snapshots and the log, and works out where entries are missing.
// Within an epoch zxids are consecutive, so a gap shows. But the zxids do not show a loss at the end of an epoch or of
// the log. There, a gap is assumed if a record was unreadable, or if another file proves that the history went further.

// readHistory restores the newest intact snapshot, replays the log after it, and returns the last zxid that is left.
// durable is a zxid that the history is known to have reached.
func (r *Salvaged) readHistory(durable zab.Zxid, to Replay) (zab.Zxid, error) {
	snapshots, err := r.listZxids(snapshotPrefix)
	// The name of a base file records the zxid after which the log begins.
	bases, berr := r.listZxids(basePrefix)
	if err = errors.Join(err, berr); err != nil {
		return 0, err
	}

	restored, err := r.restoreSnapshot(snapshots)
	if err != nil {
		return 0, err
	}
	w := logWalk{to: to, last: restored}
	if n := len(snapshots); n > 0 {
		durable = max(durable, snapshots[n-1])
	}
	if n := len(bases); n > 0 {
		base := bases[n-1] // the log may have dropped the entries up to this zxid
		w.maybeGap = w.last < base
		durable = max(durable, base)
	}

	hadLog := len(bases) > 0
	if err := r.replayLog(&w, hadLog); err != nil {
		return 0, err
	}
	endsInDamage := w.maybeGap && len(r.Damage) > 0
	if w.last < durable || endsInDamage {
		w.gap(endOfHistory)
	}
	if w.gaps > 0 && len(r.Damage) == 0 {
		r.Damage = append(r.Damage, damagef(r.s.cfg.Dir, "the snapshots and the log leave a gap in the transactions"))
	}
	return w.last, nil
}

// endOfHistory is passed to Replay.Gap if no entry follows the gap.
const endOfHistory zab.Zxid = 0

// restoreSnapshot restores the newest intact snapshot, and returns its zxid, or 0 if there is none. It only checks the
// older snapshots for damage. Files may have been set aside, so locate says where each is now.
func (r *Salvaged) restoreSnapshot(snapshots []zab.Zxid) (restored zab.Zxid, err error) {
	s := r.s
	into := s.cfg.Restore
	for _, z := range slices.Backward(snapshots) {
		_, err := readSnapshot(s.cfg.FS, r.locate(s.snapshotPath(z)), z, into)
		newestIntact := err == nil && restored == 0
		if newestIntact {
			restored = z
			into = s.cfg.Check
		}
		if err := r.collectDamage(err); err != nil {
			return 0, err
		}
	}
	return restored, nil
}

// replayLog passes the log's records to w, and records the log's damage. It prefers a replacement log that Rewrite has
// completed.
func (r *Salvaged) replayLog(w *logWalk, hadLog bool) error {
	s := r.s
	dir := r.locate(s.logPath() + newLogSuffix)
	if _, err := s.cfg.FS.ReadDir(dir); err != nil {
		dir = r.locate(s.logPath())
	}
	log, err := wal.Salvage(s.cfg.FS, dir, w.intact, w.lost)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
		if hadLog {
			r.Damage = append(r.Damage, damagef(dir, "the log is missing"))
			w.maybeGap = true
		}
	}

	for _, f := range log.Findings {
		// Without a manifest the list of segments is Guessed. Then any finding counts, if the log does not open.
		if f.Severity == wal.Corrupt || (log.Guessed && !opens(s.cfg.FS, dir)) {
			r.Damage = append(r.Damage, damagef(dir, "%v", f))
		}
	}
	if log.Next > 0 { // Next is above every zxid that the log is known to have had
		r.epoch = zab.Zxid(log.Next - 1).Epoch() // the repaired server must not get a lower epoch
	}
	return err
}

// opens reports whether a start could open the log in dir.
func opens(fsys vfs.FS, dir string) bool {
	log, err := wal.Open(dir, wal.Config{FS: fsys, NoLock: true, ReadOnly: true})
	return err == nil && log.Close() == nil
}

// logWalk passes the records of a damaged log to a Replay.
type logWalk struct {
	to       Replay
	last     zab.Zxid // of the snapshot, or of the last entry passed on
	maybeGap bool     // records above last may be missing; a loss sets it, and the next entry decides and clears it
	gaps     int
}

func (w *logWalk) intact(rec wal.Record) error {
	const guessed = false
	w.entry(zab.Entry{Zxid: zab.Zxid(rec.Key), Data: rec.Payload}, guessed)
	return nil
}

// lost handles a damaged stretch of the log.
func (w *logWalk) lost(l wal.Loss) error {
	if guessed := l.Likely != nil; guessed { // Likely is the payload with one byte changed so that its checksum fits
		w.entry(zab.Entry{Zxid: zab.Zxid(l.First), Data: l.Likely}, guessed)
		return nil
	}
	// Payload is set only if the loss is one record with an intact header, so that First is its zxid.
	coveredBySnapshot := l.Payload != nil && zab.Zxid(l.First) <= w.last
	w.maybeGap = !coveredBySnapshot // zxids ascend, so a snapshot that covers this loss covers the earlier ones too
	return nil
}

// entry passes on e, after a gap if e does not follow w.last. It skips an entry at or below w.last.
func (w *logWalk) entry(e zab.Entry, guessed bool) {
	if e.Zxid > w.last {
		if !w.followsLast(e.Zxid) {
			w.gap(e.Zxid)
		}
		w.to.Entry(e, guessed)
		w.last = e.Zxid
	}
	w.maybeGap = false
}

// followsLast reports whether no entry is missing between w.last and z. The first entry of an epoch may follow any
// zxid, but after a loss the end of the previous epoch may be missing.
func (w *logWalk) followsLast(z zab.Zxid) bool {
	beginsEpoch := z.Counter() == 1
	beginsHistory := beginsEpoch && z.Epoch() == 1
	return z == w.last+1 || beginsHistory || (beginsEpoch && !w.maybeGap)
}

func (w *logWalk) gap(before zab.Zxid) {
	w.gaps++
	w.to.Gap(w.last, before)
}
