package clock

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
)

// A wrong wall clock must not make a broker delete data early. So processes report their clocks to one another, and
// each machine's clock is one vote. If this machine shows Tuesday and two others show Monday, this clock is outvoted:
// the process takes the median, Monday, as the date.
//
// Clocks are compared by their level, which is the date minus this process's monotonic time ("steady"). Both advance
// together, so a level changes only when its clock is set (a step), and an old report stays usable.
//
// The vote yields the three dates of a Reading. Now is the best guess. Expiry ends times to live, and Safe allows
// deletion. Neither can be undone, so these two lag behind Now while Now may be too far ahead:
//
//	situation                                       Expiry            Safe              until
//	the peers have not been asked                   nothing expires   as Expiry         Clock.Asked
//	no peer has a vote, and two or more are absent  nothing expires   as Expiry         correctionWait after the start
//	the vote is tied, and a peer is absent          the earlier date  as Expiry         the tie or the absence ends
//	Now has jumped ahead, and no majority confirms  Now               ignores the jump  correctionWait after the jump

// Times are in milliseconds.
const (
	// stepMin is the least change of a clock that counts as a step.
	stepMin = 1000
	// tolerance is how far a clock may be from the median and still be used.
	tolerance = 2000
	// largeStepMin is the forward step above which deletion waits, and correctionWait is for how long.
	largeStepMin   = 60_000
	correctionWait = 10 * 60_000
	// voteLifeMillis is how long the last report of a silent peer counts.
	voteLifeMillis = 10 * 60_000
	// unbounded is a lag so large that nothing counts as expired.
	unbounded = 1 << 61
)

// notAsked is the value of votes.absentPeers before the first call of Clock.Asked.
const notAsked = -1

// vote is a peer's last report of its clock.
type vote struct {
	machine uint64 // peers that share a machine's clock have one vote together
	level   int64
	heardAt int64 // in monotonic time, as are reviewAt, startedAt and correctionDeadline
}

// verdict is the result of the vote. Readings are computed from it until the next step or report.
type verdict struct {
	ownLevel         int64 // the level of the machine's clock
	level            int64 // the level of Now
	lowerMedianLevel int64 // the lower of the two middle votes; the median if their count is odd
	outvoted         bool
	expiryLag        int64 // Now minus Expiry
	safeLag          int64 // Now minus Safe
	reviewAt         int64 // when the verdict is out of date even if nothing happens

	// These fields serve package slowclock, which records when the clock may have been slow.
	tied        bool  // the two middle votes are far apart
	behindUntil int64 // the clock has reached this date before, and may be slow while it shows an earlier one
	history     *slowclock.History
}

// votes decides what time it is.
type votes struct {
	verdict
	tracker *slowclock.Tracker // nil before Resume
	byPeer  map[int64]vote
	// absentPeers counts the peers that have not reported and could still outvote this clock, or is notAsked.
	absentPeers int
	startedAt   int64
	// safeLevel is the level of Safe. It is below the level of Now until correctionDeadline.
	safeLevel, correctionDeadline int64
}

// decide brings the verdict up to date, given the level of the machine's clock.
func (v *votes) decide(steady, own int64) {
	maps.DeleteFunc(v.byPeer, func(_ int64, p vote) bool { return steady-p.heardAt >= voteLifeMillis })
	v.ownLevel = own

	// low and high are the two middle votes, which are the same vote if the count is odd.
	levels := v.levels()
	low := levels[(len(levels)-1)/2]
	high := levels[len(levels)/2]
	v.tied = high-low > largeStepMin
	median := min(max(own, low), high) // between two middle votes, the level nearest to this machine's
	v.outvoted = distance(own, median) > tolerance
	winner := own
	if v.outvoted {
		winner = median
	}

	// Measured levels vary a little. Differences up to stepMin are ignored, so that Now does not jump with each report.
	if distance(winner, v.level) > stepMin {
		v.level = winner
	}
	if distance(low, v.lowerMedianLevel) > stepMin {
		v.lowerMedianLevel = low
	}

	v.reviewAt = steady + voteLifeMillis
	for _, p := range v.byPeer {
		v.reviewAt = min(v.reviewAt, p.heardAt+voteLifeMillis)
	}
	// Now is confirmed if a peer has voted, and more than half of all clocks are at most largeStepMin behind Now.
	confirmed := len(levels) > 1 && v.level-low <= largeStepMin
	v.setSafeLag(steady, confirmed)
	alone := len(levels) == 1
	v.setExpiryLag(steady, alone)
	v.safeLag = max(v.safeLag, v.expiryLag) // Safe is never ahead of Expiry
}

// setExpiryLag holds expiry back while the peers that are absent could outvote this clock.
func (v *votes) setExpiryLag(steady int64, alone bool) {
	lead := v.level - v.lowerMedianLevel // large only in a tie, if this machine has the later date
	switch {
	case v.absentPeers < 0: // notAsked: nothing is known of the peers yet
		v.expiryLag = unbounded
	case v.absentPeers > 1 && alone && steady < v.startedAt+correctionWait: // the process may have started with a wrong clock
		v.expiryLag = unbounded
		v.reviewAt = min(v.reviewAt, v.startedAt+correctionWait)
	case v.absentPeers > 0 && lead > largeStepMin: // an absent peer would break the tie
		v.expiryLag = lead
	default:
		v.expiryLag = 0
	}
}

// levels returns one level for each machine, from its newest report, and this machine's own. They are ascending.
func (v *votes) levels() []int64 {
	newest := map[uint64]vote{}
	for _, p := range v.byPeer {
		other, ok := newest[p.machine]
		if !ok || p.heardAt > other.heardAt {
			newest[p.machine] = p
		}
	}
	levels := []int64{v.ownLevel}
	for _, p := range newest {
		levels = append(levels, p.level)
	}
	slices.Sort(levels)
	return levels
}

// setSafeLag holds deletion back for correctionWait after a large forward step, so that an operator can correct the
// clock first. The wait ends early if peers have confirmed the new date, or if the clock steps back.
func (v *votes) setSafeLag(steady int64, confirmed bool) {
	waited := v.correctionDeadline != 0 && steady >= v.correctionDeadline
	jumpedAhead := v.level-v.safeLevel > largeStepMin
	if !jumpedAhead || confirmed || waited {
		v.safeLevel = v.level
		v.correctionDeadline = 0
		v.safeLag = 0
		return
	}
	if v.correctionDeadline == 0 {
		v.correctionDeadline = steady + correctionWait
	}
	v.safeLag = v.level - v.safeLevel
	v.reviewAt = min(v.reviewAt, v.correctionDeadline)
}

func distance(a, b int64) int64 { return max(a-b, b-a) }
