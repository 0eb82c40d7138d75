package consumergroup

import "slices"

// held is a partition that a member has.
type held struct {
	Partition
	// since is the member epoch in which it was assigned: commits of the member's that are older are not about it.
	since int32
}

// Lists of partitions are sorted, and none is in one twice.

// find returns the place of a partition in a list.
func find(list []held, p Partition) (int, bool) {
	return slices.BinarySearchFunc(list, p, func(h held, p Partition) int { return h.compare(p) })
}

// split divides what a member has into what it keeps, because it is in target too, and the rest.
func split(list []held, target []Partition) (keep, rest []held) {
	for _, h := range list {
		for len(target) > 0 && target[0].compare(h.Partition) < 0 {
			target = target[1:]
		}
		if len(target) > 0 && target[0] == h.Partition {
			keep = append(keep, h)
		} else {
			rest = append(rest, h)
		}
	}
	return keep, rest
}

// join returns what is in one of two lists that have nothing in common.
func join(a, b []held) []held {
	out := slices.Concat(a, b)
	slices.SortFunc(out, func(a, b held) int { return a.compare(b.Partition) })
	return out
}

// owns says whether a member may still have one of some partitions: it has not said what it has, or it has said so.
func owns(owned []Partition, some []held) bool {
	if owned == nil {
		return len(some) > 0
	}
	return slices.ContainsFunc(owned, func(p Partition) bool {
		_, ok := find(some, p)
		return ok
	})
}

// partitions returns them without their epochs. It is never nil.
func partitions(list []held) []Partition {
	out := make([]Partition, len(list))
	for i, h := range list {
		out[i] = h.Partition
	}
	return out
}

// samePartitions compares without regard to epochs.
func samePartitions(a, b []held) bool {
	return slices.EqualFunc(a, b, func(a, b held) bool { return a.Partition == b.Partition })
}
