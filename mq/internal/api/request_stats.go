package api

import (
	"math"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// RequestStats has the number and total time of one kind of request, and its recent latencies. See mq.RequestStats.
type RequestStats struct {
	Count               int64
	Time                time.Duration
	P50, P95, P99, P999 time.Duration
}

const (
	// followerFetch is the index at which followers' fetches are counted, after all API keys.
	followerFetch = kmsg.MaxKey + 1
	// relayKind and backupKind are the indexes of our own APIs, whose keys are far above Kafka's.
	relayKind, backupKind = followerFetch + 1, followerFetch + 2
	// latencyBuckets reach from a microsecond to over an hour, four for each doubling.
	latencyBuckets = 128
	// latencyWindow is how far back quantiles look at least.
	latencyWindow = time.Minute
)

// requestTimes has the latencies of each kind of request. An entry is nil until the first response of its kind.
type requestTimes [backupKind + 1]atomic.Pointer[latencies]

// kindOf returns the index of a supported API.
func kindOf(key kmsg.Key) int16 {
	switch key {
	case keyBackup:
		return backupKind
	case keyRelay:
		return relayKind
	}
	return key.Int16()
}

// latencies is a histogram whose counts only grow, so that requests need no lock. To get recent quantiles, stats copies
// the counts at most once in a latencyWindow, and subtracts the older of its last two copies.
type latencies struct {
	micros  atomic.Int64
	buckets [latencyBuckets]atomic.Int64

	mu struct {
		sync.Mutex
		older, newer *[latencyBuckets]int64 // nil until stats is called
		copied       time.Time
	}
}

// bucketOf returns the bucket of a latency. It keeps the three leading bits of micros, so buckets 0 to 7 are 1 µs wide,
// 8 to 11 are 2 µs wide, 12 to 15 are 4 µs wide, and so on.
func bucketOf(micros int64) int {
	droppedBits := max(bits.Len64(uint64(micros))-3, 0)
	leading := int(micros >> droppedBits) // 4 to 7 if any bit was dropped
	return min(4*droppedBits+leading, latencyBuckets-1)
}

// bucketMax is the longest time that bucketOf puts into a bucket.
func bucketMax(bucket int) time.Duration {
	droppedBits := max(bucket/4-1, 0)
	leading := bucket - 4*droppedBits
	nextBucketMicros := int64(leading+1) << droppedBits
	return time.Duration(nextBucketMicros-1) * time.Microsecond
}

func (r *requestTimes) add(kind int16, took time.Duration) {
	l := r[kind].Load()
	if l == nil {
		r[kind].CompareAndSwap(nil, new(latencies))
		l = r[kind].Load()
	}
	l.micros.Add(took.Microseconds())
	l.buckets[bucketOf(took.Microseconds())].Add(1)
}

func (l *latencies) stats() RequestStats {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := RequestStats{Time: time.Duration(min(l.micros.Load(), math.MaxInt64/1000)) * time.Microsecond}
	var counts [latencyBuckets]int64
	for i := range counts {
		counts[i] = l.buckets[i].Load()
		s.Count += counts[i]
	}
	if l.mu.newer == nil { // the first call: copied is zero, so these zero counts become older at once
		l.mu.newer = new([latencyBuckets]int64)
	}
	if time.Since(l.mu.copied) >= latencyWindow {
		l.mu.older = l.mu.newer
		l.mu.newer = new(counts)
		l.mu.copied = time.Now()
	}

	recent := int64(0)
	var recentUpTo [latencyBuckets]int64 // cumulative
	for i := range counts {
		recent += counts[i] - l.mu.older[i]
		recentUpTo[i] = recent
	}
	quantile := func(thousandths int64) time.Duration {
		i := 0
		for recentUpTo[i]*1000 < recent*thousandths {
			i++
		}
		return bucketMax(i)
	}
	s.P50 = quantile(500)
	s.P95 = quantile(950)
	s.P99 = quantile(990)
	s.P999 = quantile(999)
	return s
}

// Requests returns the statistics of completed requests, under the names that Kafka's metrics give them.
func (s *Server) Requests() map[string]RequestStats {
	out := map[string]RequestStats{}
	for kind := range s.times {
		if l := s.times[kind].Load(); l != nil {
			out[kindName(int16(kind))] = l.stats()
		}
	}
	return out
}

func kindName(kind int16) string {
	switch kind {
	case followerFetch:
		return "FetchFollower"
	case backupKind:
		return "Backup"
	case relayKind:
		return "Relay"
	case kmsg.Fetch.Int16():
		return "FetchConsumer"
	}
	return kmsg.NameForKey(kind)
}
