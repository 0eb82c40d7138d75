package txnlog

import (
	"cmp"
	"errors"
	"io"
	"slices"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// MissingEntries returns the entries that a learner lacks (zab.HistoryWanted), and the zxid at which the common prefix
// of the two logs ends. It returns no entries if the log does not reach back that far, or if they would take more than
// bytesMax bytes on the wire. It may run concurrently with all other methods.
func (s *Store) MissingEntries(w *zab.HistoryWanted, bytesMax int) (from zab.Zxid, entries []zab.Entry, err error) {
	defer func() { err = classify(s.logPath(), err) }()
	from, ok, err := s.commonPrefix(w)
	if !ok || err != nil {
		return 0, nil, err
	}
	r := s.log().NewReader(uint64(from) + 1)
	defer func() { err = errors.Join(err, r.Close()) }()
	for bytes := 0; ; {
		rec, err := r.Next()
		switch {
		case err == io.EOF:
			return from, entries, nil
		case errors.Is(err, wal.ErrGone):
			return 0, nil, nil // purged, or emptied by a snapshot
		case err != nil:
			return 0, nil, err
		}
		bytes += zab.EntryOverheadMax + len(rec.Payload)
		if bytes > bytesMax {
			return 0, nil, nil
		}
		entries = append(entries, zab.Entry{Zxid: zab.Zxid(rec.Key), Data: slices.Clone(rec.Payload)})
	}
}

// commonPrefix returns the end of the prefix that this log shares with the learner's. Within an epoch, every log is a
// prefix of that leader's log. So the result lies in the newest epoch that both logs have, and is the lower of their
// last zxids in it. The learner's log begins after w.Base, and w.Tails has its last zxid in each epoch.
func (s *Store) commonPrefix(w *zab.HistoryWanted) (zab.Zxid, bool, error) {
	for _, t := range slices.Backward(w.Tails) {
		z, ok, err := s.lastZxidUpTo(t)
		if err != nil {
			return 0, false, err
		}
		if ok && z.Epoch() == t.Epoch() {
			return z, true, nil
		}
	}

	return s.continueBase(w.Base) // the logs share no epoch
}

// continueBase returns the learner's base, and whether this log can continue it: it must have that entry or the next.
func (s *Store) continueBase(base zab.Zxid) (zab.Zxid, bool, error) {
	floor, reachesBack, err := s.lastZxidUpTo(base)
	if err != nil {
		return 0, false, err
	}
	if reachesBack {
		return base, floor == base, nil
	}

	key, hasEntries := s.log().First()
	first := zab.Zxid(key)
	followsEmptyHistory := base == 0 && first == zab.MakeZxid(1, 1)
	return base, hasEntries && (first == base+1 || followsEmptyHistory), nil
}

// lastZxidUpTo returns the greatest zxid in the log up to z.
func (s *Store) lastZxidUpTo(z zab.Zxid) (zab.Zxid, bool, error) {
	r := s.log().NewReader(uint64(z) + 1)
	rec, err := r.Prev()
	err = cmp.Or(err, r.Close())
	if err == io.EOF || errors.Is(err, wal.ErrGone) {
		return 0, false, nil
	}
	return zab.Zxid(rec.Key), err == nil, err
}
