package stats

import (
	"math/bits"
	"sync/atomic"
)

// Distribution summarizes measured values. The zero value means that there were none. The field that holds it gives the
// unit.
type Distribution struct {
	Count, Sum               int64
	Min, Max                 int64
	P50, P90, P95, P99, P999 int64 // to within an eighth
}

// Values below 8 have a bucket each. Every higher power of two is split into 8 buckets, by the summarySubBits bits that
// follow a value's leading 1. So a bucket gives a value to within an eighth.
//
//	values    buckets   values in a bucket
//	0 to 7    0 to 7    1
//	8 to 15   8 to 15   1
//	16 to 31  16 to 23  2
//	32 to 63  24 to 31  4
const (
	summarySubBits = 3
	subBuckets     = 1 << summarySubBits
	summaryBuckets = (64 - summarySubBits) << summarySubBits
)

// Summary is a histogram. It is safe for concurrent use, and cheapest if only one goroutine observes.
type Summary struct {
	count, sum, max atomic.Int64
	least           atomic.Int64                 // minimum plus one; 0: nothing yet
	buckets         atomic.Pointer[bucketCounts] // nil until the first value; many summaries never get one
}

type bucketCounts [summaryBuckets]atomic.Uint32

// counts returns the buckets, or none before the first value.
func (s *Summary) counts() []atomic.Uint32 {
	if buckets := s.buckets.Load(); buckets != nil {
		return buckets[:]
	}
	return nil
}

func bucketOf(v uint64) int {
	if v < subBuckets {
		return int(v)
	}
	dropped := bits.Len64(v) - 1 - summarySubBits // the low bits that make no difference: 2 for 45, or 0b1_011_01
	sub := int(v>>dropped) & (subBuckets - 1)     // 0b011
	return (dropped+1)*subBuckets + sub           // 27
}

// bucketLeast is the smallest value of a bucket.
func bucketLeast(i int) int64 {
	if i < subBuckets {
		return int64(i)
	}
	dropped := i/subBuckets - 1
	sub := i % subBuckets
	return int64(subBuckets+sub) << dropped // adding subBuckets restores the leading 1
}

// Observe counts one value. A negative value counts as 0.
func (s *Summary) Observe(v int64) { s.ObserveN(v, 1) }

// ObserveN counts a value n times.
func (s *Summary) ObserveN(v, n int64) {
	v = max(v, 0)
	s.count.Add(n)
	s.sum.Add(v * n)
	if s.buckets.Load() == nil {
		s.buckets.CompareAndSwap(nil, new(bucketCounts))
	}
	s.buckets.Load()[bucketOf(uint64(v))].Add(uint32(n))

	for old := s.max.Load(); v > old; old = s.max.Load() {
		if s.max.CompareAndSwap(old, v) {
			break
		}
	}
	for old := s.least.Load(); old == 0 || v+1 < old; old = s.least.Load() {
		if s.least.CompareAndSwap(old, v+1) {
			break
		}
	}
}

// reset clears the summary. Concurrent observations may be partly lost.
func (s *Summary) reset() {
	s.count.Store(0)
	s.sum.Store(0)
	s.max.Store(0)
	s.least.Store(0)
	buckets := s.counts()
	for i := range buckets {
		buckets[i].Store(0)
	}
}

// Merge returns what several summaries counted together.
func Merge(all ...*Summary) Distribution {
	var d Distribution
	var counts [summaryBuckets]int64
	var inBuckets, least int64
	for _, s := range all {
		d.Count += s.count.Load()
		d.Sum += s.sum.Load()
		d.Max = max(d.Max, s.max.Load())
		if l := s.least.Load(); l != 0 && (least == 0 || l < least) {
			least = l
		}
		buckets := s.counts()
		for i := range buckets {
			n := int64(buckets[i].Load())
			counts[i] += n
			inBuckets += n
		}
	}
	d.Min = max(least-1, 0) // least is the minimum plus one

	percentile := func(perMille int64) int64 {
		rank := (inBuckets*perMille + 999) / 1000 // rounded up
		var seen int64
		for i, n := range counts[:] {
			seen += n
			if n > 0 && seen >= rank {
				return min(bucketLeast(i), d.Max)
			}
		}
		return 0
	}
	d.P50 = percentile(500)
	d.P90 = percentile(900)
	d.P95 = percentile(950)
	d.P99 = percentile(990)
	d.P999 = percentile(999)
	return d
}

// Avg returns the mean, 0 if there is none.
func (d Distribution) Avg() float64 {
	if d.Count == 0 {
		return 0
	}
	return float64(d.Sum) / float64(d.Count)
}
