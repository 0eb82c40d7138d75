package share

import "slices"

// The Store holds each group's State, a list of runs of unfinished offsets, and receives a stream of small changes to
// it. This file makes applying those changes cheap.

// eagerRuns is the size up to which a State takes each change at once.
const eagerRuns = 64

// history stores a State as a base and the changes since. Applying a change copies all runs, which is costly in an
// ordered group: it has a run for each record, while a change names only a few. So changes accumulate until they are as
// large as the base, or the State is read.
type history struct {
	base    State
	changes []State
	runs    int // of the changes, and one more for each
}

// add appends a change. It does not keep the change's Runs.
func (h *history) add(change State) {
	next := h.base.Next
	if n := len(h.changes); n > 0 {
		next = h.changes[n-1].Next
	}
	h.runs += len(change.Runs) + 1
	worthApplying := len(h.base.Runs) <= eagerRuns+h.runs
	truncates := change.Next < next // merging with later changes would lose the truncation
	if worthApplying || truncates {
		*h = history{base: h.current().withChange(&change)}
		return
	}
	change.Runs = slices.Clone(change.Runs)
	h.changes = append(h.changes, change)
}

// hasAtMost reports whether the State is known to have at most the given number of runs.
func (h *history) hasAtMost(runs int) bool { return len(h.changes) == 0 && len(h.base.Runs) <= runs }

// current returns the State after all changes.
func (h *history) current() *State {
	if len(h.changes) > 0 {
		*h = history{base: h.base.withChange(merged(h.changes))}
	}
	return &h.base
}

// merged returns one change with the effect of several. Merging halves copies each run only a few times.
func merged(changes []State) *State {
	if len(changes) == 1 {
		return &changes[0]
	}
	half := len(changes) / 2
	return new(merged(changes[:half]).overlaid(merged(changes[half:]), true))
}
