package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The Store holds each group's State, and receives a stream of small changes to it. This file makes applying those
// changes cheap.
//
// A State says that all records below the offset Next are finished, except those in its Runs, which are ranges of
// offsets. A change is a State too, with the new Next and only the runs that differ. For example:
//
//	state   Next 10, runs: 4-6 Open
//	change  Next 12, runs: 5 Done, 11 Open
//	result  Next 12, runs: 4 Open, 6 Open, 11 Open

// eagerRuns is the number of runs up to which a State is so cheap to copy that each change is applied at once.
const eagerRuns = 64

// history stores a State as a base and the changes since. Applying a change copies all runs, which is costly in an
// ordered group: it has a run for each record, while a change names only a few. So changes accumulate until they are as
// large as the base, or the State is read.
type history struct {
	base    share.State
	changes []share.State
	runs    int // the size of changes: their runs, plus one for each change so that empty ones count too
}

// add applies a change, or keeps a copy of it to apply later. The caller may reuse the change's Runs.
func (h *history) add(change share.State) {
	next := h.base.Next
	if n := len(h.changes); n > 0 {
		next = h.changes[n-1].Next
	}
	h.runs += len(change.Runs) + 1
	worthApplying := len(h.base.Runs) <= eagerRuns+h.runs
	// A change that lowers Next drops the runs above it. Merged with a later change that raises Next again, it would
	// leave them in place.
	truncates := change.Next < next
	if worthApplying || truncates {
		*h = history{base: h.current().WithChange(&change)}
		return
	}
	change.Runs = slices.Clone(change.Runs)
	h.changes = append(h.changes, change)
}

// hasAtMost reports whether the State is known to have at most the given number of runs.
func (h *history) hasAtMost(runs int) bool { return len(h.changes) == 0 && len(h.base.Runs) <= runs }

// current returns the State after all changes.
func (h *history) current() *share.State {
	if len(h.changes) > 0 {
		*h = history{base: h.base.WithChange(merged(h.changes))}
	}
	return &h.base
}

// merged returns one change with the effect of several. Merging halves copies each run only a few times.
func merged(changes []share.State) *share.State {
	if len(changes) == 1 {
		return &changes[0]
	}
	half := len(changes) / 2
	const keepDone = true // the result is still a change, whose Done runs must remove records from the base
	return new(merged(changes[:half]).Overlaid(merged(changes[half:]), keepDone))
}
