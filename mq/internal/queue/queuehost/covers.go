package queuehost

import (
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// A cover is a core's note that a job has run, by which it skips the job's copies (sharepartition/coalesce.go). This
// file bounds the covers of all cores together. A partition ends with its last receiver, so its covers are then
// "parked" for the next one.

// brokerCoversMax leaves half of the covers to the other partitions, if one partition has all that it may.
const brokerCoversMax = 2 * sharepartition.CoversMax

// coverTable counts a broker's covers, and holds the parked ones. The zero value is empty.
type coverTable struct {
	mu     sync.Mutex // no other lock is taken while it is held
	count  int        // includes the parked covers
	parked map[partitionKey]parkedCovers
}

type parkedCovers struct {
	sharepartition.Covers
	epoch int32
}

// reserve counts one more cover, unless the broker has too many. It drops the parked covers before it refuses.
func (t *coverTable) reserve() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.count >= brokerCoversMax {
		for _, c := range t.parked {
			t.count -= c.Len()
		}
		t.parked = nil
	}

	if t.count >= brokerCoversMax {
		return false
	}
	t.count++
	return true
}

func (t *coverTable) release(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.count -= n
}

// swap replaces a partition's parked covers, and returns the former ones, which stay counted.
func (t *coverTable) swap(key partitionKey, c parkedCovers) (former parkedCovers) {
	t.mu.Lock()
	defer t.mu.Unlock()
	former = t.parked[key]
	if c.Len() == 0 {
		delete(t.parked, key)
		return former
	}

	if t.parked == nil {
		t.parked = map[partitionKey]parkedCovers{}
	}
	t.parked[key] = c
	return former
}

// StableEnd implements sharepartition.CoalesceHost.
func (p *partition) StableEnd() int64 { return readableEnd(p.log, p.epoch, readCommitted).Offset }

// ReserveCover implements sharepartition.CoalesceHost. A partition that has ended would never release the cover.
func (p *partition) ReserveCover() bool { return !p.ended.Load() && p.s.covers.reserve() }

// pruneCovers releases the covers that the core no longer needs.
func (p *partition) pruneCovers() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.core != nil {
		p.s.covers.release(p.mu.core.PruneCovers())
	}
}

// parkCoversLocked keeps the covers of a partition that ends because it is unused.
func (p *partition) parkCoversLocked() {
	pruned := p.mu.core.PruneCovers()
	former := p.s.covers.swap(p.partitionKey, parkedCovers{p.mu.core.TakeCovers(), p.epoch})
	p.s.covers.release(pruned + former.Len())
}

// adoptCoversLocked gives a new core the parked covers. In another epoch, their offsets may belong to other records.
func (p *partition) adoptCoversLocked() {
	parked := p.s.covers.swap(p.partitionKey, parkedCovers{})
	adopted := parked.epoch == p.epoch && p.mu.core.AdoptCovers(parked.Covers)
	if !adopted {
		p.s.covers.release(parked.Len())
	}
}

// dropCoversLocked releases the covers of a partition that has ended.
func (p *partition) dropCoversLocked() {
	if p.mu.core != nil {
		dropped := p.mu.core.TakeCovers()
		p.s.covers.release(dropped.Len())
	}
}
