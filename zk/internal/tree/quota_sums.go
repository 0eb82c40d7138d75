package tree

import "math"

// QuotaSum is what the quotas of a namespace, a child of the root with all below it, say together.
type QuotaSum struct {
	Namespace string // the child's name
	Quotas    int    // more than 0

	CountLimit, BytesLimit int64 // the hard ones, or the soft where there is no hard one; -1, no limit, is added, too
	CountUsage, BytesUsage int64
}

// QuotaSums returns the sums of the first namespaces that have a quota, in order of name and no more than most. It
// looks at no more than znodes below /zookeeper/quota, which clients fill as they like; a namespace whose znodes are
// beyond them is not told, nor are those after it.
//
// It is safe for concurrent use and holds nobody up. Each znode is as it was published during the call, not all at one
// zxid.
func (t *Tree) QuotaSums(most, znodes int) []QuotaSum {
	var sums []QuotaSum
	var paths []string // that are yet to be looked at
	_, top, _ := t.readAt(quotaPath)
	top.kids.each(func(e *entry) bool {
		sum := QuotaSum{Namespace: name(e.path)}
		znodes--
		for paths = append(paths[:0], e.path); len(paths) > 0 && znodes >= 0; {
			path := paths[len(paths)-1]
			paths = paths[:len(paths)-1]
			_, v, _ := t.readAt(path)
			if v == nil {
				continue
			}
			if on, ok := quotaOn(path, quotaLimitsName); ok && on != "" {
				_, stats, _ := t.readAt(quotaPath + on + quotaStatsName)
				sum.add(v.quotaTrack(), stats)
			}
			v.kids.each(func(kid *entry) bool {
				paths = append(paths, kid.path)
				znodes--
				return znodes >= 0
			})
		}
		if znodes >= 0 && sum.Quotas > 0 {
			sums = append(sums, sum)
		}
		return znodes >= 0 && len(sums) < most
	})
	return sums
}

// add adds a quota. One whose counts are not there has used nothing.
func (s *QuotaSum) add(limits quotaTrack, counts *version) {
	s.Quotas++
	s.CountLimit = addNumber(s.CountLimit, limits.soft(trackCount, trackCountHard))
	s.BytesLimit = addNumber(s.BytesLimit, limits.soft(trackBytes, trackBytesHard))
	if counts != nil {
		usage := counts.quotaTrack()
		s.CountUsage = addNumber(s.CountUsage, usage.of(trackCount))
		s.BytesUsage = addNumber(s.BytesUsage, usage.of(trackBytes))
	}
}

// addNumber adds what a quota's znode says, which is any number, to a sum: less than -1 is -1, and the sum stays at the
// largest number.
func addNumber(sum, n int64) int64 {
	if n = max(n, -1); n > 0 && sum > math.MaxInt64-n {
		return math.MaxInt64
	}
	return sum + n
}
