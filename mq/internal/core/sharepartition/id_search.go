package sharepartition

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// By send times alone, one delayed or unread message keeps every id that was sent within a window of it. An IDSearch
// finds out which of those ids such a message really has:
//
//  1. BeginIDSearch collects the old ids, which no message that is sent from now on can repeat.
//  2. The caller asks the leaders of the delayed messages which of them wait (NoteWaiting). Every leader must respond.
//  3. Only then does the caller look up the log's end, and read from From up to there (NoteRecord). So it meets
//     a message that has stopped waiting before step 2.
//
// An id that neither step has met can be repeated no more. A collision of hashes only keeps a record.

// IDSearch is such a search. It does not refer to its Partition.
type IDSearch struct {
	from  int64
	old   []oldID         // by offset
	unmet map[uint64]bool // their hashes, less those that steps 2 and 3 have met
}

type oldID struct {
	hash   uint64
	offset int64
}

// Unrepeatable lists records that no record from the offset From on is a duplicate of.
type Unrepeatable struct {
	From    int64
	Offsets intervals.Set
}

// BeginIDSearch takes step 1. Every message that was sent before the time sentFrom must be in the log, or among the
// delayed messages. It returns nil if the group has no old id, or is still rereading its ids.
func (p *Partition) BeginIDSearch(sentFrom int64) *IDSearch {
	if p.rereadsIDs() {
		return nil
	}
	s := &IDSearch{from: p.firstUnread, unmet: map[uint64]bool{}}
	later, window := intervals.From(sentFrom), p.longestWindow()
	for i := range p.recentIDs.list {
		if e := &p.recentIDs.list[i]; !e.isNear(later, window) {
			hash := share.ShortenIDSum(e.id)
			s.old = append(s.old, oldID{hash, e.offset})
			s.unmet[hash] = true
		}
	}
	if len(s.old) == 0 {
		return nil
	}
	return s
}

// From returns the first offset that the group had not read when the search began.
func (s *IDSearch) From() int64 { return s.from }

// Unmet returns the share.IDHash of the ids that the search has not met so far, ascending.
func (s *IDSearch) Unmet() []uint64 { return slices.Sorted(maps.Keys(s.unmet)) }

// NoteWaiting is for step 2. It takes the share.IDHash of a delayed message.
func (s *IDSearch) NoteWaiting(hash uint64) { delete(s.unmet, hash) }

// NoteRecord is for step 3. It takes every record, also those that the group would skip.
func (s *IDSearch) NoteRecord(r *share.Record) {
	delete(s.unmet, share.IDHash(r.ID()))
	delete(s.unmet, share.IDHash(r.Headers.Last(share.HeaderLetter)))
}

// Result returns the records of the old ids that the search has not met. They count only after step 3.
func (s *IDSearch) Result() Unrepeatable {
	u := Unrepeatable{From: s.from}
	for _, id := range s.old {
		if s.unmet[id.hash] {
			u.Offsets = u.Offsets.Append(id.offset, id.offset+1)
		}
	}
	return u
}
