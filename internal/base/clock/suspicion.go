package clock

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
)

// Records that a slow clock has dated would seem old once the clock is corrected, and retention would delete them
// early. So a clock is "suspect" while it shows an earlier date than it has shown before, or while the cluster's clocks
// are split evenly between two dates. A slowclock.Tracker remembers those periods, and Reading.Correct shifts the dates
// that fall into them.
//
// This file feeds the Tracker with each verdict, the result of the clocks' vote (votes.go). A level there is a clock's
// date minus monotonic time. The Clock's owner saves the Tracker's record. In this file steady is the monotonic time,
// so steady + level is a date. A step is a jump of a clock. All times are in milliseconds.

// Resume makes the clock watch for signs that it is slow, given what the last process has saved. The owner calls it
// before it stores a date. Later calls do nothing.
func (c *Clock) Resume(saved slowclock.Record) {
	c.Read() // notices any earlier step now, so that the new tracker does not count it twice
	c.update(func(v *votes, steady int64) {
		if v.tracker == nil {
			v.tracker = slowclock.Resume(saved, v.observation(steady))
		}
	})
}

// Learn merges the records of the peers' clocks, and returns this clock's record. Call Resume first.
func (c *Clock) Learn(peers []slowclock.Record) slowclock.Record {
	c.recount() // the tracker compares the peers' dates with the present date
	c.update(func(v *votes, _ int64) { v.tracker.Learn(peers) })

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.tracker.Record()
}

// History returns the History of the last Read, and costs no reading of the machine's clock.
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
	// In a tie, earliestLevel is the level of the slower half of the clocks.
	if lead := v.level - v.earliestLevel; v.tied && lead > tolerance {
		o.Lead = lead
	}
	// Trusted is the latest date by which retention may delete. Retention stays safeLag behind the present date.
	o.Trusted = o.Now - max(v.safeLag, o.Lead)
	return o
}

// track passes a new verdict on to the tracker.
func (v *votes) track(steady int64, before *verdict) {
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
	// The clock has shown the date behindUntil before. reviewAt is when the votes are next counted.
	if o.Now < v.behindUntil { // count again when the clock has caught up, so that the suspicion ends
		v.reviewAt = min(v.reviewAt, steady+min(v.behindUntil-o.Now, voteLifeMillis))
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
		c.log.Warn("the vote of the clocks is tied; new records and waits will not age by a correction",
			"cure", "synchronize the clocks of all machines")
	default:
		c.log.Warn("the clock lies behind a date that it has shown before; new records and waits will not age by a correction",
			"date", time.UnixMilli(is.behindUntil).UTC(), "cure", "correct the machine's clock if it is wrong")
	}
}
