package share

import "crypto/sha256"

// dedupEntriesMax bounds a group's remembered ids per partition; beyond it the oldest are dropped early.
const dedupEntriesMax = 250_000

// dedupWindow holds the ids of recent records. It is a function of the log, so only an offset is saved and the next
// leader rereads it. Duplicates get entries too; otherwise the result would depend on records before the window.
type dedupWindow struct {
	list   []dedupEntry // oldest first
	newest map[[16]byte]moment
}

type moment struct{ offset, timestamp int64 }

type dedupEntry struct {
	id [16]byte
	moment
}

// oldest returns the offset of the first entry, or none if the window is empty.
func (s *dedupWindow) oldest(none int64) int64 {
	if len(s.list) == 0 {
		return none
	}
	return s.list[0].offset
}

// forget drops the entries up to a time.
func (s *dedupWindow) forget(upTo int64) {
	for ; len(s.list) > 0 && (s.list[0].timestamp <= upTo || len(s.list) >= dedupEntriesMax); s.list = s.list[1:] {
		if old := s.list[0]; s.newest[old.id] == old.moment {
			delete(s.newest, old.id)
		}
	}
}

// repeats adds a record's id, and reports whether the previous record with that id is within the window.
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
