package batch

import "github.com/vivarium-go/vivarium/internal/base/intervals"

// Selection is a set of a log's records, of which some are known by their offsets, and others only by their content.
// The zero value is empty.
type Selection struct {
	// Offsets are selected, whatever they hold.
	Offsets intervals.Set
	// A record at one of the Candidates is selected if Selects returns true. Selects keeps no part of the record.
	Candidates intervals.Set
	Selects    func(*Record) bool
}

// IsEmpty reports whether no record can be selected.
func (s Selection) IsEmpty() bool { return len(s.Offsets)+len(s.Candidates) == 0 }

// MayHave reports whether a record at an offset can be selected.
func (s Selection) MayHave(offset int64) bool {
	return s.Offsets.Contains(offset) || s.Candidates.Contains(offset)
}

// Has reports whether a record is selected.
func (s Selection) Has(r *Record) bool {
	return s.Offsets.Contains(r.Offset) || (s.Candidates.Contains(r.Offset) && s.Selects(r))
}

// Without returns the selection less some offsets.
func (s Selection) Without(offsets intervals.Set) Selection {
	s.Offsets = s.Offsets.Without(offsets)
	s.Candidates = s.Candidates.Without(offsets)
	return s
}
