package consumergroup

import "slices"

// ownedPartition is a partition that a member owns.
type ownedPartition struct {
	Partition
	// assignedEpoch is the member epoch in which the partition was assigned. Commits from an earlier epoch are refused.
	assignedEpoch int32
}

// Lists of partitions are sorted and have no duplicates.

// find returns the index of a partition in a list.
func find(list []ownedPartition, p Partition) (int, bool) {
	return slices.BinarySearchFunc(list, p, func(h ownedPartition, p Partition) int { return h.compare(p) })
}

// splitByTarget divides a member's partitions into those that are in target and the rest.
func splitByTarget(list []ownedPartition, target []Partition) (keep, rest []ownedPartition) {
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

// mergePartitions merges two disjoint lists.
func mergePartitions(a, b []ownedPartition) []ownedPartition {
	out := slices.Concat(a, b)
	slices.SortFunc(out, func(a, b ownedPartition) int { return a.compare(b.Partition) })
	return out
}

// mayOwnAny reports whether a member may still own any partition in some. owned is the list that the member has
// reported. If it is nil, the member is assumed to own them all.
func mayOwnAny(owned []Partition, some []ownedPartition) bool {
	if owned == nil {
		return len(some) > 0
	}
	return slices.ContainsFunc(owned, func(p Partition) bool {
		_, ok := find(some, p)
		return ok
	})
}

// partitions returns the list without the epochs. The result is never nil.
func partitions(list []ownedPartition) []Partition {
	out := make([]Partition, len(list))
	for i, h := range list {
		out[i] = h.Partition
	}
	return out
}

// samePartitions compares without regard to epochs.
func samePartitions(a, b []ownedPartition) bool {
	return slices.EqualFunc(a, b, func(a, b ownedPartition) bool { return a.Partition == b.Partition })
}
