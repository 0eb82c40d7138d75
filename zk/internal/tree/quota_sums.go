package tree

import "math"

// As in ZooKeeper, the quota of a path P is two znodes below /zookeeper/quota/P: one with the limits, and one with the
// usage (stats). A quotaTrack is the parsed data of either. readPublished returns the version of a znode that readers
// currently see.

// QuotaSum totals the quotas of a namespace, which is a child of the root with its subtree.
type QuotaSum struct {
	Namespace string // the child's name
	Quotas    int    // more than 0

	CountLimit, BytesLimit int64 // hard limits, or else soft ones; an absent limit adds -1, as in ZooKeeper
	CountUsage, BytesUsage int64
}

// QuotaSums returns the totals of up to namespacesMax namespaces with quotas, sorted by name. Clients can create any
// number of znodes below /zookeeper/quota, so visitsLeft bounds how many are visited. The namespace in which that bound
// is reached is omitted, as are all later ones.
//
// It is safe for concurrent use and never blocks the writer. It may read different znodes at different zxids.
func (t *Tree) QuotaSums(namespacesMax, visitsLeft int) []QuotaSum {
	var sums []QuotaSum
	_, top, _ := t.readPublished(quotaPath)
	top.children.each(func(namespace *entry) bool {
		sum, visits := t.sumNamespace(namespace.path, visitsLeft)
		visitsLeft -= visits
		if visitsLeft < 0 {
			return false
		}
		if sum.Quotas > 0 {
			sums = append(sums, sum)
		}
		return len(sums) < namespacesMax
	})
	return sums
}

// sumNamespace totals the quotas below root, a child of /zookeeper/quota, and counts the znodes that it finds. It gives
// up as soon as visits exceeds visitsMax; the sum is then incomplete.
func (t *Tree) sumNamespace(root string, visitsMax int) (sum QuotaSum, visits int) {
	sum.Namespace = baseName(root)
	stack := []string{root}
	visits = 1
	for len(stack) > 0 && visits <= visitsMax {
		path := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		_, v, _ := t.readPublished(path)
		if v == nil {
			continue // deleted since its parent was read
		}

		if target, isLimits := quotaTarget(path, quotaLimitsName); isLimits && target != "" {
			_, stats, _ := t.readPublished(quotaPath + target + quotaStatsName)
			sum.add(v.quotaTrack(), stats)
		}
		v.children.each(func(child *entry) bool {
			stack = append(stack, child.path)
			visits++
			return visits <= visitsMax
		})
	}
	return sum, visits
}

// add adds a quota to the totals. A quota without a stats znode has no usage.
func (s *QuotaSum) add(limits quotaTrack, counts *version) {
	s.Quotas++
	s.CountLimit = addNumber(s.CountLimit, limits.effectiveLimit(trackCount, trackCountHard))
	s.BytesLimit = addNumber(s.BytesLimit, limits.effectiveLimit(trackBytes, trackBytesHard))
	if counts != nil {
		usage := counts.quotaTrack()
		s.CountUsage = addNumber(s.CountUsage, usage.value(trackCount))
		s.BytesUsage = addNumber(s.BytesUsage, usage.value(trackBytes))
	}
}

// addNumber adds a client-written number to a sum. It treats numbers below -1 as -1, and saturates at math.MaxInt64.
func addNumber(sum, n int64) int64 {
	n = max(n, -1)
	if n > 0 && sum > math.MaxInt64-n {
		return math.MaxInt64
	}
	return sum + n
}
