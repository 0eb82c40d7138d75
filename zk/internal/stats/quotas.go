package stats

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// QuotaStats sums up the quotas of a namespace, which is a child of the root with its descendants. The sums are
// ZooKeeper's (QuotaMetricsUtils): -1, which means no limit, is added like any other number.
type QuotaStats struct {
	Namespace string // the child's name
	// Quotas is the number of quotas. It is 0 if they were removed, or lie beyond the first 100,000 znodes below
	// /zookeeper/quota, which are all that is scanned.
	Quotas     int
	CountLimit int64 // of znodes: the hard limits, or the soft ones where there are none
	BytesLimit int64 // of their data
	CountUsage int64
	BytesUsage int64
	// Refusals counts the writes that were refused with ErrQuotaExceeded while this server led, a multi as one. No more
	// than 1,000 namespaces are counted: the first ones that had a refusal since its start.
	Refusals int64
}

const (
	// Limits on what is reported, since clients can fill /zookeeper/quota at will.
	quotaNamespacesMax = 1000
	quotaNameBytesMax  = 64 << 10 // of all reported names together
	quotaZnodesMax     = 100_000
)

// CountQuotaRefusal counts a write that the quota on a path does not allow. The loop calls it.
func (c *Counters) CountQuotaRefusal(path string) {
	namespace, _, _ := strings.Cut(path[1:], "/")
	r := &c.overQuota
	r.Lock()
	defer r.Unlock()
	if _, known := r.by[namespace]; known {
		r.by[namespace]++
		return
	}
	if len(r.by) == quotaNamespacesMax {
		return
	}
	if r.by == nil {
		r.by = make(map[string]int64)
	}
	r.by[strings.Clone(namespace)] = 1 // a copy, so that the key does not keep the whole path in memory
}

func (c *Counters) quotaRefusals() map[string]int64 {
	c.overQuota.Lock()
	defer c.overQuota.Unlock()
	return maps.Clone(c.overQuota.by)
}

// QuotaStats returns the quotas that readers see, with their counts of refused writes.
func (c *Counters) QuotaStats(t *tree.Tree) []QuotaStats {
	refused := c.quotaRefusals()
	var all []QuotaStats
	for _, q := range t.QuotaSums(quotaNamespacesMax, quotaZnodesMax) {
		all = append(all, QuotaStats{
			Namespace: q.Namespace, Quotas: q.Quotas, CountLimit: q.CountLimit, BytesLimit: q.BytesLimit,
			CountUsage: q.CountUsage, BytesUsage: q.BytesUsage, Refusals: refused[q.Namespace],
		})
		delete(refused, q.Namespace)
	}
	for namespace, n := range refused { // those whose quotas were removed, or not scanned
		all = append(all, QuotaStats{Namespace: namespace, Refusals: n})
	}
	slices.SortFunc(all, func(a, b QuotaStats) int { return strings.Compare(a.Namespace, b.Namespace) })
	bytes := 0
	for i := range all {
		bytes += len(all[i].Namespace)
		if i == quotaNamespacesMax || bytes > quotaNameBytesMax {
			return all[:i]
		}
	}
	return all
}

// quotaRefusals counts the writes that quotas have refused, by namespace.
type quotaRefusals struct {
	sync.Mutex
	by map[string]int64
}
