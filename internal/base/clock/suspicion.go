package clock

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
)

// This file passes each verdict, the latest result of the vote, to a slowclock.Tracker, which decides whether the clock
// is suspect.
//
// All times are in milliseconds. steady is the monotonic time. A clock's level is its date minus steady, so the level
// changes only when the clock jumps, which is called a step.

// Resume makes the clock watch for signs that it is slow. saved is the Tracker's state, as Learn returned it to the
// last process. The server that owns the Clock calls Resume before it stores any date. Later calls do nothing.
func (c *Clock) Resume(saved slowclock.Record) {
	c.Read() // notices any earlier step now, so that the new tracker does not count it twice
	c.update(func(v *votes, steady int64) {
		if v.tracker == nil {
			v.tracker = slowclock.Resume(saved, v.observation(steady))
		}
	})
}

// Learn adds the periods in which the peers' clocks were suspect, since this process may take over data that they have
// dated. It returns the Tracker's state, which the caller saves. Call Resume first.
func (c *Clock) Learn(peers []slowclock.Record) slowclock.Record {
	c.recount() // the tracker compares the peers' dates with the present date
	c.update(func(v *votes, _ int64) { v.tracker.Learn(peers) })

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.tracker.Record()
}

// History returns the suspect periods as of the last Read, without reading the machine's clock.
func (c *Clock) History() *slowclock.History {
	if c == nil {
		return nil
	}
	return c.verdict.Load().history
}

// Correct returns a stored date as this reading's clock would have written it. That is later if a slow clock wrote it.
func (r Reading) Correct(date int64) int64 { return r.History.Correct(date, r.Now) }

// observation describes the verdict to the tracker.
func (v *verdict) observation(steady int64) slowclock.Observation {
	o := slowclock.Observation{Now: steady + v.level, Tied: v.tied}
	// Lead is how far this clock is ahead of the slower half (lowerMedianLevel) in a tie, if beyond the tolerance.
	if lead := v.level - v.lowerMedianLevel; v.tied && lead > tolerance {
		o.Lead = lead
	}
	// The highest Trusted so far is the date that the clock "has reached before". It leaves out what may yet prove
	// wrong: the Lead, or the safeLag by which retention stays behind Now, as after a recent step forward.
	o.Trusted = o.Now - max(v.safeLag, o.Lead)
	return o
}

// updateHistory passes the new verdict, which v embeds, to the tracker, and copies the tracker's conclusions into it.
func (v *votes) updateHistory(steady int64, before *verdict) {
	if v.tracker == nil {
		return
	}

	o := v.observation(steady)
	o.Alone = len(v.byPeer) == 0
	o.Step = v.level - before.level
	o.Trusted = max(o.Trusted, before.observation(steady).Trusted) // retention has used the old verdict until now
	v.tracker.Observe(o)

	v.history = v.tracker.History()
	v.behindUntil = v.tracker.BehindUntil()
	// The clock is suspect until it shows the date behindUntil. Only a new verdict ends the suspicion, so the next
	// count of the votes (reviewAt) must come by then. It is never more than voteLifeMillis away in any case.
	if o.Now < v.behindUntil {
		untilCaughtUp := v.behindUntil - o.Now
		v.reviewAt = min(v.reviewAt, steady+min(untilCaughtUp, voteLifeMillis))
	}
}

// logSuspicion logs the beginning and the end of a suspicion.
func (c *Clock) logSuspicion(was, is *verdict) {
	if was.history.Suspect() == is.history.Suspect() {
		return
	}

	switch {
	case !is.history.Suspect():
		c.log.Info("the clock is no longer suspected of being slow")
	case is.tied:
		c.log.Warn("the vote of the clocks is tied; a later correction of the clock will not age new records and delays",
			"cure", "synchronize the clocks of all machines")
	default:
		c.log.Warn("the clock is behind a time that it has shown before; a later correction of the clock will not age new records and delays",
			"date", time.UnixMilli(is.behindUntil).UTC(), "cure", "correct the machine's clock if it is wrong")
	}
}
