package share

import "crypto/sha256"

// dedupEntriesMax bounds the ids that a group remembers in one partition; beyond it the oldest are forgotten early.
const dedupEntriesMax = 250_000

// dedupWindow are the ids of recent records. They are a function of the log, so the next leader reads them again and nothing but an offset is saved. For
// that a duplicate counts as a dedupEntry too: otherwise what a record is would depend on records from before the window.
type dedupWindow struct {
	list   []dedupEntry // oldest first
	newest map[[16]byte]moment
}

type moment struct{ offset, timestamp int64 }

type dedupEntry struct {
	id [16]byte
	moment
}

// oldest is the offset of the first dedupEntry, or none if there is no dedupEntry.
func (s *dedupWindow) oldest(none int64) int64 {
	if len(s.list) == 0 {
		return none
	}
	return s.list[0].offset
}

// forget drops the dedupWindow up to a time.
func (s *dedupWindow) forget(upTo int64) {
	for ; len(s.list) > 0 && (s.list[0].timestamp <= upTo || len(s.list) >= dedupEntriesMax); s.list = s.list[1:] {
		if old := s.list[0]; s.newest[old.id] == old.moment {
			delete(s.newest, old.id)
		}
	}
}

// repeats notes a record's id, and says whether the last record with it is less than a window older.
func (s *dedupWindow) repeats(r *Record, id []byte, window int64) bool {
	sum := sha256.Sum256(id)
	now := dedupEntry{[16]byte(sum[:]), moment{r.Offset, r.Timestamp}}
	if s.newest == nil {
		s.newest = map[[16]byte]moment{}
	}
	last, seen := s.newest[now.id]
	s.newest[now.id], s.list = now.moment, append(s.list, now)
	return seen && r.Timestamp-last.timestamp < window
}
