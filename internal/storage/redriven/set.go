package redriven

import (
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"
)

// GroupSuffix, after a queue's name, names the consumer group whose offsets hold the queue's sets.
const GroupSuffix = ".redrive"

var errFormat = errors.New("damaged, or of a later release")

// format begins the metadata of a stored Set. The bounds of the ranges follow in base 36, each as a dot and
// its distance from the one before. An offset without ranges has no metadata.
const format = "v1"

// RangesBytesMax bounds the metadata of that format, since Kafka's strings are no longer. A Set that does not fit has
// longer metadata in another format (bitmaps.go).
const RangesBytesMax = math.MaxInt16

// Set is the set of offsets in a partition of dead letters that a queue has dealt with. It is stored as a
// committed offset, which is the first one outside the set, with the ranges above that as its metadata.
type Set struct {
	start  int64   // all offsets below start are in the set
	bounds []int64 // ascending: the first offset of a range, the one after its last, and so on
}

// Parse reads a committed offset and its metadata.
func Parse(offset int64, metadata string) (Set, error) {
	r := Set{start: max(offset, 0)}
	if metadata == "" {
		return r, nil
	}
	if text, hasBitmaps := strings.CutPrefix(metadata, bitmapFormat); hasBitmaps {
		if !r.parseBitmaps(text) {
			return Set{}, formatError(metadata)
		}
		return r, nil
	}

	fields := strings.Split(metadata, ".")
	at := r.start
	ok := fields[0] == format && len(fields)%2 == 1
	for i := 1; ok && i < len(fields); i++ {
		distance, err := strconv.ParseInt(fields[i], 36, 64)
		ok = err == nil && distance > 0 && distance <= math.MaxInt64-at
		at += distance
		r.bounds = append(r.bounds, at)
	}
	if !ok {
		return Set{}, formatError(metadata)
	}
	return r, nil
}

func formatError(metadata string) error {
	return fmt.Errorf("the offset's metadata %.40q: %w", metadata, errFormat)
}

// Encode returns what Parse reads.
func (r *Set) Encode() (offset int64, metadata string) {
	if len(r.bounds) == 0 {
		return r.start, ""
	}
	b := []byte(format)
	at := r.start
	for _, bound := range r.bounds {
		b = strconv.AppendInt(append(b, '.'), bound-at, 36)
		at = bound
		if len(b) > RangesBytesMax {
			return r.start, r.encodeBitmaps()
		}
	}
	return r.start, string(b)
}

// Next returns the first offset from the given one on that is not in the set.
func (r *Set) Next(offset int64) int64 {
	offset = max(offset, r.start)
	if i, _ := slices.BinarySearch(r.bounds, offset+1); i%2 == 1 { // an odd position lies inside a range
		return r.bounds[i]
	}
	return offset
}

// Has reports whether an offset is in the set.
func (r *Set) Has(offset int64) bool { return r.Next(offset) != offset }

// Add adds the offsets in [from, to).
func (r *Set) Add(from, to int64) {
	from = max(from, r.start)
	if from >= to {
		return
	}
	i, _ := slices.BinarySearch(r.bounds, from)
	j, _ := slices.BinarySearch(r.bounds, to+1)
	// An even position lies between two ranges, and needs a new bound. An odd one extends an existing range.
	var added []int64
	if i%2 == 0 {
		added = append(added, from)
	}
	if j%2 == 0 {
		added = append(added, to)
	}
	r.bounds = slices.Replace(r.bounds, i, j, added...)
	if r.bounds[0] == r.start { // no gap is left before the first range
		r.start = r.bounds[1]
		r.bounds = r.bounds[2:]
	}
}

// Remove takes an offset out of the set.
func (r *Set) Remove(offset int64) {
	bounds := slices.Concat([]int64{0, r.start}, r.bounds)
	*r = Set{}
	for i := 0; i < len(bounds); i += 2 {
		r.Add(bounds[i], min(bounds[i+1], offset))
		r.Add(max(bounds[i], offset+1), bounds[i+1])
	}
}

// Truncate takes the offsets from end on out of the set. It does not change other copies of the value.
func (r *Set) Truncate(end int64) {
	r.start = min(r.start, end)
	i, _ := slices.BinarySearch(r.bounds, end)
	r.bounds = r.bounds[:i:i]
	if i%2 == 1 {
		r.bounds = append(r.bounds, end)
	}
}

// End returns the offset after the last one in the set, or 0.
func (r *Set) End() int64 {
	if len(r.bounds) == 0 {
		return r.start
	}
	return r.bounds[len(r.bounds)-1]
}

// Count returns how many offsets in [from, to) are in the set.
func (r *Set) Count(from, to int64) int64 {
	n := max(min(r.start, to)-from, 0)
	for i := 0; i < len(r.bounds); i += 2 {
		n += max(min(r.bounds[i+1], to)-max(r.bounds[i], from), 0)
	}
	return n
}

// Gaps yields the ranges within [from, to) that are not in the set, each as its first offset and the one after its
// last.
func (r *Set) Gaps(from, to int64) iter.Seq2[int64, int64] {
	return func(yield func(int64, int64) bool) {
		for at := r.Next(from); at < to; {
			end := to
			if i, _ := slices.BinarySearch(r.bounds, at+1); i < len(r.bounds) {
				end = min(to, r.bounds[i])
			}
			if !yield(at, end) {
				return
			}
			at = r.Next(end)
		}
	}
}

// Join adds the offsets of another set. It does not change other copies of the value.
func (r *Set) Join(other *Set) {
	union := Set{start: max(r.start, other.start), bounds: make([]int64, 0, max(len(r.bounds), len(other.bounds)))}
	a, b := r.bounds, other.bounds
	for len(a)+len(b) > 0 {
		if len(a) == 0 || (len(b) > 0 && b[0] < a[0]) { // let a have the range that begins first
			a, b = b, a
		}
		union.extend(a[0], a[1])
		a = a[2:]
	}
	*r = union
}

// extend is Add for a range that begins no earlier than the last one. It takes constant time.
func (r *Set) extend(from, to int64) {
	last := len(r.bounds) - 1
	switch {
	case from > r.End():
		r.bounds = append(r.bounds, from, to)
	case last < 0:
		r.start = max(r.start, to)
	default:
		r.bounds[last] = max(r.bounds[last], to)
	}
}
