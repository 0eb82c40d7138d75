package share

import "slices"

// A retry is a record whose wait is over. Retries have lower offsets than new records, so in the order of offsets a few
// jobs that keep failing would take every turn. A Partition therefore keeps retries apart, and one pass of a fetch
// takes either retries or other records. The receiver says which it prefers (balance.go).
//
// Among themselves, retries go in rounds. One that becomes due during a round waits for the next round, so it cannot
// come twice before another has come once. A round goes by offsets, and so reads each page of the log once.

// Preference says whether a fetch takes retries or new records. All deliverable records but retries count as new. The
// numbers are part of the protocol.
type Preference uint8

const (
	// InTurn lets each partition alternate between the two kinds.
	InTurn Preference = iota
	// RetriesFirst takes new records only if no partition has a retry.
	RetriesFirst
	// NewFirst takes retries only if no partition has a new record.
	NewFirst
	// NewOnly takes no retries.
	NewOnly
)

// Passes makes the passes of one fetch. pass goes over all partitions with the given Fetch.Prefers. It reports whether
// the fetch has got something, and whether a partition has set Fetch.RetriesLeft.
func (prefers Preference) Passes(pass func(Preference) (got, retriesLeft bool)) {
	got, retriesLeft := pass(prefers)
	if !got && prefers == RetriesFirst {
		got, retriesLeft = pass(NewFirst)
	}
	if !got && retriesLeft && prefers != NewOnly {
		pass(RetriesFirst)
	}
}

// dueInThisRound is the due time of a retry that a member has fetched, and given back unhandled. It is long past,
// and puts the retry back into the current round.
const dueInThisRound = 1

// retries lists the offsets of a Partition's entries in the phase retryable.
type retries struct {
	round     []int64 // ascending, unless unsorted is set
	nextRound []int64
	unsorted  bool
	hadTurn   bool // the partition's last delivery was a retry
}

func (r *retries) add(e *entry) {
	if e.due != dueInThisRound {
		r.nextRound = append(r.nextRound, e.offset)
		return
	}
	r.round = append(r.round, e.offset)
	r.unsorted = true
}

// nextRetry returns the retry that a pass is to look at next. It returns false if there is none, or the pass takes new
// records.
func (p *Partition) nextRetry(f *Fetch) (offset int64, ok bool) {
	f.RetriesLeft = len(p.retries.round)+len(p.retries.nextRound) > 0 && f.Mode != Alone // Alone takes only suspects of a crash
	if !f.RetriesLeft {
		return 0, false
	}
	if f.taken > 0 && !f.takesRetries { // a pass stays with the kind of its first record
		return 0, false
	}
	if f.taken > 0 {
		return p.firstOfRound(f)
	}

	retriesHaveTurn := f.Prefers == RetriesFirst || (f.Prefers == InTurn && !p.retries.hadTurn)
	if !retriesHaveTurn || p.requeuedComesFirst(f) {
		return 0, false
	}
	f.retriesScannedTo = 0
	if offset, ok := p.firstOfRound(f); ok {
		return offset, true
	}
	p.beginRound(f)
	return p.firstOfRound(f)
}

// requeuedComesFirst reports whether the first free record was released without a wait, and so keeps its place.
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
	bit := p.excludedBy(f) // marks the entries that the fetch's filter is known to exclude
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

// retriesPerPage bounds the result of RetriesToRead.
const retriesPerPage = 1024

// RetriesToRead returns the only offsets that matter in the page that NextReadOffset has just asked for, or nil if all
// do. The retries of one moment are scattered over the log, and decoding all records between them would be costly.
func (p *Partition) RetriesToRead(f *Fetch, from int64) []int64 {
	if !p.readsRetries(f) {
		return nil
	}
	first, _ := slices.BinarySearch(p.retries.round, from)
	rest := p.retries.round[first:]
	return slices.Clone(rest[:min(len(rest), retriesPerPage)])
}

// readsRetries reports whether Acquire would look for retries in the next page. Acquire first uses pages to restore the
// ids of the duplicate window, and to refill the backlogs of busy keys.
func (p *Partition) readsRetries(f *Fetch) bool {
	return f.takesRetries && p.idsReadTo >= p.firstUnread && p.backlogs.starvingCount == 0
}
