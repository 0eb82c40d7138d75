// Package intervals represents sets of non-negative integers, such as offsets or times, as lists of ranges.
package intervals

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"sort"
)

// Interval is the range [From, End).
type Interval struct{ From, End int64 }

// Set is an ascending list of intervals that are not empty and do not touch. The zero value is the empty set.
type Set []Interval

// Of returns the set [from, end).
func Of(from, end int64) Set { return Set(nil).Append(from, end) }

// From returns the set of all numbers that are at least from.
func From(from int64) Set { return Of(from, math.MaxInt64) }

// Append adds an interval that begins no earlier than the last one. Like append, it may change the memory of s.
func (s Set) Append(from, end int64) Set {
	from = max(from, 0)
	if from >= end {
		return s
	}
	if n := len(s); n > 0 && from <= s[n-1].End {
		s[n-1].End = max(s[n-1].End, end)
		return s
	}
	return append(s, Interval{from, end})
}

// Union returns a new set of the numbers that are in either set.
func (s Set) Union(t Set) Set {
	union := make(Set, 0, max(len(s), len(t)))
	for len(s)+len(t) > 0 {
		// Let s be the set whose next interval begins first.
		if len(s) == 0 || (len(t) > 0 && t[0].From < s[0].From) {
			s, t = t, s
		}
		union = union.Append(s[0].From, s[0].End)
		s = s[1:]
	}
	return union
}

// Complement returns a new set of the numbers that are not in s.
func (s Set) Complement() Set {
	rest := make(Set, 0, len(s)+1)
	from := int64(0)
	for _, in := range s {
		rest = rest.Append(from, in.From)
		from = in.End
	}
	return rest.Append(from, math.MaxInt64)
}

// Without returns a new set of the numbers that are in s, and not in t.
func (s Set) Without(t Set) Set { return s.Complement().Union(t).Complement() }

// Count returns how many numbers of [from, end) are in the set.
func (s Set) Count(from, end int64) (n int64) {
	i := sort.Search(len(s), func(i int) bool { return s[i].End > from })
	for ; i < len(s) && s[i].From < end; i++ {
		n += max(min(s[i].End, end)-max(s[i].From, from), 0)
	}
	return n
}

// Contains reports whether a number is in the set.
func (s Set) Contains(n int64) bool { return s.Count(n, n+1) > 0 }

// Coarsen returns the smallest superset that has at most n intervals. n must be positive.
func (s Set) Coarsen(n int) Set {
	if len(s) <= n {
		return s
	}
	gaps := Of(s[0].From, s[len(s)-1].End).Without(s)
	slices.SortStableFunc(gaps, func(a, b Interval) int { return cmp.Compare(a.End-a.From, b.End-b.From) })

	// Filling a gap joins two intervals, and the narrowest gaps add the fewest numbers.
	narrowest := gaps[:len(s)-n]
	slices.SortFunc(narrowest, func(a, b Interval) int { return cmp.Compare(a.From, b.From) })
	return s.Union(narrowest)
}

// MarshalText encodes the set in base64. Each interval is two unsigned varints: its distance from the one before it,
// and its length.
func (s Set) MarshalText() ([]byte, error) {
	var b []byte
	end := int64(0)
	for _, in := range s {
		b = binary.AppendUvarint(b, uint64(in.From-end))
		b = binary.AppendUvarint(b, uint64(in.End-in.From))
		end = in.End
	}
	return base64.RawStdEncoding.AppendEncode(nil, b), nil
}

// UnmarshalText decodes the result of MarshalText.
func (s *Set) UnmarshalText(text []byte) error {
	b, err := base64.RawStdEncoding.AppendDecode(nil, text)
	if err != nil {
		return err
	}

	var set Set
	position := int64(0)
	for len(b) > 0 {
		var bounds [2]int64
		for i := range bounds {
			step, n := binary.Uvarint(b)
			if n <= 0 || step > uint64(math.MaxInt64-position) {
				return errors.New("an interval is truncated or out of range")
			}
			b = b[n:]
			position += int64(step)
			bounds[i] = position
		}
		set = set.Append(bounds[0], bounds[1])
	}
	*s = set
	return nil
}
