package backlog

import (
	"slices"
	"sort"
)

// The Index checks each record that is read against the topic filters that it has at that moment. A filter that is
// added later lacks its matches among those records. This file tracks for which offsets a filter's matches are
// complete.
//
// Filters are numbered as they are added; that number is the generation. Suppose that offsets 0 to 99 are read with
// filters 1 and 2, then filter 3 is added, and offsets 100 to 149 are read. The scans are {0, 100, 2} and {100, 150,
// 3}. So since(2, 150) is 0, but since(3, 150) is 100: the earlier matches of filter 3 must be read from the log.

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

	var before, after scan // the parts of older generations' scans that stick out of s; zero if there is none
	for _, old := range list[first:end] {
		if old.generation == s.generation { // s absorbs it
			s.from = min(s.from, old.from)
			s.to = max(s.to, old.to)
			continue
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

// since returns the lowest offset such that all of [offset, end) was checked against the filters up to generation. It
// returns end if there is no such range.
func (all *scans) since(generation, end int64) int64 {
	for _, s := range slices.Backward(*all) {
		if s.to < end || s.generation < generation {
			break
		}
		end = min(end, s.from)
	}
	return end
}

// until returns the highest offset such that all of [start, offset) was checked against the filters up to generation.
// It returns start if there is no such range.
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
