package txnlog

import (
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Purge keeps several snapshots, and the log since the oldest of them. A server whose disk is full keeps only one:
//
//  1. It calls Roll, because the log can remove only whole segments.
//  2. It saves a snapshot that covers those segments.
//  3. It calls Compact with that snapshot's zxid.
//
// Before Compact removes anything, it writes the base marker, a file named base.<zxid>. The marker tells recovery not
// to begin from an older snapshot, since the entries after that one may be gone.

// Roll ends the log's current segment, and returns its last zxid. After a snapshot at or above that, Compact frees the
// whole log up to there. Like Purge, it may run concurrently with the Store's other methods.
func (s *Store) Roll() (zab.Zxid, error) {
	last, _ := s.log().Last()
	return zab.Zxid(last), s.log().Roll()
}

// Compact is Purge for a full disk: it removes all snapshots and log segments before the snapshot at z, which was just
// saved.
func (s *Store) Compact(z zab.Zxid) error {
	zs, err := s.listZxids(snapshotPrefix)
	if err != nil {
		return err
	}
	if err := s.writeBaseMarker(z); err != nil {
		return err
	}
	for _, old := range zs {
		if old >= z {
			break
		}
		if err := s.removeSnapshot(old); err != nil {
			return err
		}
	}
	return s.FinishCompact()
}

// FinishCompact removes the log segments up to the base, the zxid of the oldest snapshot from which recovery may begin.
// The segment with the last entry stays until another entry follows, so a server that is short of space calls
// FinishCompact again.
func (s *Store) FinishCompact() error {
	bases, err := s.listZxids(basePrefix)
	if err != nil || len(bases) == 0 {
		return err
	}
	err = s.log().TruncateBefore(uint64(slices.Max(bases)) + 1)
	s.log().RemoveSpare() // the wal would keep one freed segment file for reuse
	return err
}
