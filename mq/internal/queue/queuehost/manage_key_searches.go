package queuehost

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// The bounds of the searches that a broker keeps. A call does not say when it has ended, so its searches stay until
// they are idle, or others need their space.
const (
	keptSearchesMax     = 4096
	keptSearchBytesMax  = 16*keyRangesMax + 1<<20 // the largest search fits
	keptSearchIdleLimit = time.Minute             // longer than a call waits for receivers between two passes
)

// keySearchID names a search that is kept for the next request of a call.
type keySearchID struct {
	partitionKey
	epoch int32
	key   queueadmin.Name
	call  string
}

// keySearch is a search for the records of a key.
type keySearch struct {
	sharepartition.KeyRecords
	// isLong keeps a search even if it is complete. The client repeats a request until all partitions finish in the
	// same one, which would never happen if each began again. Its next pass then also reads only the new records.
	isLong     bool
	isComplete bool
	keptAt     time.Time
}

// keySearches keeps searches between the requests of their calls. The zero value is empty.
type keySearches struct {
	mu    sync.Mutex
	kept  map[keySearchID]*keySearch
	bytes int // the sum of sizeOf
}

// sizeOf returns the bytes of those parts of a search whose sizes vary.
func sizeOf(id keySearchID, search *keySearch) int {
	return len(id.key) + len(id.call) + search.Bytes()
}

// take removes a search and returns it, or returns a new one.
func (c *keySearches) take(id keySearchID) *keySearch {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.removeLocked(id), &keySearch{KeyRecords: sharepartition.NewKeyRecords([]byte(id.key))})
}

// removeLocked removes a search and returns it, or returns nil.
func (c *keySearches) removeLocked(id keySearchID) *keySearch {
	search := c.kept[id]
	if search != nil {
		delete(c.kept, id)
		c.bytes -= sizeOf(id, search)
	}
	return search
}

// keep keeps a search, and reports whether it has space. It makes space by dropping the oldest complete searches of
// other calls. If it dropped incomplete ones, or those of its own call, searches could restart each other for ever.
func (c *keySearches) keep(id keySearchID, search *keySearch) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.removeLocked(id) // that of a concurrent request
	for len(c.kept) >= keptSearchesMax || c.bytes+sizeOf(id, search) > keptSearchBytesMax {
		spare := slices.DeleteFunc(slices.Collect(maps.Keys(c.kept)), func(other keySearchID) bool {
			return other.call == id.call || !c.kept[other].isComplete
		})
		if len(spare) == 0 {
			return false
		}
		c.removeLocked(slices.MinFunc(spare, func(a, b keySearchID) int { return c.kept[a].keptAt.Compare(c.kept[b].keptAt) }))
	}

	if c.kept == nil {
		c.kept = map[keySearchID]*keySearch{}
	}
	search.keptAt = time.Now()
	c.kept[id] = search
	c.bytes += sizeOf(id, search)
	return true
}

// prune drops the idle searches, and reports whether any is left.
func (c *keySearches) prune() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, search := range c.kept {
		if time.Since(search.keptAt) >= keptSearchIdleLimit {
			c.removeLocked(id)
		}
	}
	return len(c.kept) > 0
}
