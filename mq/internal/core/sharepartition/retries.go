package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A retry is a record whose delivery has failed, and whose backoff is over. Retries have lower offsets than new
// records, so in the order of offsets a few jobs that keep failing would take every turn. A Partition therefore lists
// its retries apart from its other deliverable ("free") records.
//
// A fetch goes over its partitions up to three times. In each such pass, whose state is a Fetch, a partition hands out
// either retries or new records, never both. The receiver says which it prefers (share/balance.go).
//
// Among themselves, retries go in rounds, each by ascending offsets. Suppose that a round has 3, 8 and 20, and that 3
// fails and is due again before 8 is fetched. Then 3 waits for the next round, and cannot starve the other two. The
// order also lets a round read each page, a range of the log's records, only once.

// dueInThisRound is a special entry.due, for a retry that a member has fetched and given back unhandled. As a time it
// is long past, so there is no backoff. As a mark it tells add that the retry has not had its turn in this round.
const dueInThisRound = 1

// retries lists the offsets of a Partition's entries in the phase retryable.
type retries struct {
	round     []int64 // ascending, unless unsorted is set
	nextRound []int64
	unsorted  bool
	hadTurn   bool // the partition's last delivery was a retry
}

// add lists an entry whose backoff is over: for the next round, unless it has yet to have its turn in this one.
func (r *retries) add(e *entry) {
	if e.due != dueInThisRound {
		r.nextRound = append(r.nextRound, e.offset)
		return
	}
	r.round = append(r.round, e.offset)
	r.unsorted = true
}

// nextRetry returns the retry that a pass is to look at next. It returns false if there is none, or the pass takes new
// records. Either way it sets f.RetriesLeft, for Passes.
func (p *Partition) nextRetry(f *Fetch) (offset int64, ok bool) {
	hasRetries := len(p.retries.round)+len(p.retries.nextRound) > 0
	f.RetriesLeft = hasRetries && f.Mode != share.Alone // Alone takes only a last try
	switch {
	case !f.RetriesLeft:
		return 0, false
	case f.taken == 0:
		return p.firstRetryOfPass(f)
	case f.takesRetries: // a pass stays with the kind of its first record
		return p.firstOfRound(f)
	}
	return 0, false
}

// firstRetryOfPass is nextRetry for a pass that has taken nothing yet. Only such a pass may begin a new round.
func (p *Partition) firstRetryOfPass(f *Fetch) (offset int64, ok bool) {
	retriesHaveTurn := f.Prefers == share.RetriesFirst || (f.Prefers == share.InTurn && !p.retries.hadTurn)
	if !retriesHaveTurn || p.requeuedComesFirst(f) {
		return 0, false
	}
	f.retriesScannedTo = 0 // look at the round from its start
	if offset, ok := p.firstOfRound(f); ok {
		return offset, true
	}
	p.beginRound(f)
	return p.firstOfRound(f)
}

// requeuedComesFirst reports whether the first free record is one that a handler has released without a backoff. Such a
// record keeps its place at the head of the queue, so the retries do not go before it.
func (p *Partition) requeuedComesFirst(f *Fetch) bool {
	offset, ok := p.firstFree(f)
	return ok && p.entryAt(offset).requeued
}

// firstOfRound returns the first retry of the current round that a pass has yet to look at.
func (p *Partition) firstOfRound(f *Fetch) (offset int64, ok bool) {
	r := &p.retries
	if r.unsorted {
		slices.Sort(r.round)
		r.unsorted = false
	}

	first, _ := slices.BinarySearch(r.round, f.retriesScannedTo)
	return p.firstWanted(f, r.round[first:])
}

// beginRound moves the retries that a fetch may want into the current round. Those that its filter excludes stay in
// nextRound, because the members that want them may not have finished their own round.
func (p *Partition) beginRound(f *Fetch) {
	r := &p.retries
	bit := p.exclusionBit(f) // marks the entries that the fetch's filter is known to exclude
	left := r.nextRound[:0]
	for _, offset := range r.nextRound {
		if bit != 0 && p.entryAt(offset).excludingFilters&bit != 0 {
			left = append(left, offset)
			continue
		}
		r.round = append(r.round, offset)
		r.unsorted = true
	}
	r.nextRound = left
}
