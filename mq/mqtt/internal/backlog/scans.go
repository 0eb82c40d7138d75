package backlog

import (
	"slices"
	"sort"
)

// The index has all matches of a filter only in the offset ranges that were read after the filter was added. Each
// filter gets the next generation number, and each range notes the latest generation at the time of its reading.

// scansMax bounds the scans that a partition remembers. Each new filter raises the generation, and so starts a new
// scan.
const scansMax = 256

// scan says that the records in [from, to) were checked against all filters up to a generation.
type scan struct{ from, to, generation int64 }

// scans are sorted, and do not overlap.
type scans []scan

// add records a scan of the latest generation, which replaces what it overlaps.
func (all *scans) add(s scan) {
	list := *all
	// list[first:end] are the scans that overlap or adjoin s.
	first := sort.Search(len(list), func(i int) bool { return list[i].to >= s.from })
	end := sort.Search(len(list), func(i int) bool { return list[i].from > s.to })

	var before, after scan // what remains of the scans that s touches
	for _, old := range list[first:end] {
		if old.generation == s.generation {
			s.from = min(s.from, old.from)
			s.to = max(s.to, old.to)
		}
		if old.from < s.from {
			before = scan{old.from, s.from, old.generation}
		}
		if old.to > s.to {
			after = scan{s.to, old.to, old.generation}
		}
	}
	parts := slices.DeleteFunc([]scan{before, s, after}, func(part scan) bool { return part == scan{} })
	*all = slices.Replace(list, first, end, parts...)

	for len(*all) > scansMax {
		all.mergeShortest()
	}
}

// mergeShortest merges the two neighbouring scans that span the fewest offsets, and keeps the lower generation. If a
// gap lies between them, it drops the first scan instead. Both are safe: they only understate what was checked.
func (all *scans) mergeShortest() {
	list, best := *all, 0
	for i := range len(list) - 1 {
		if list[i+1].to-list[i].from < list[best+1].to-list[best].from {
			best = i
		}
	}

	a, b := list[best], list[best+1]
	if a.to == b.from {
		list[best+1] = scan{a.from, b.to, min(a.generation, b.generation)}
	}
	*all = slices.Delete(list, best, best+1)
}

// since returns the lowest offset from which all records before end were matched with the filters of a generation.
func (all *scans) since(generation, end int64) int64 {
	for _, s := range slices.Backward(*all) {
		if s.to < end || s.generation < generation {
			break
		}
		end = min(end, s.from)
	}
	return end
}

// until returns the highest offset before which all records since start were matched with the filters of a generation.
func (all *scans) until(generation, start int64) int64 {
	for _, s := range *all {
		if s.to <= start {
			continue
		}
		if s.from > start || s.generation < generation {
			break
		}
		start = s.to
	}
	return start
}
