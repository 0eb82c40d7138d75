package slowclock

import (
	"cmp"
	"slices"
)

// This file finds out which dates a slow clock has put on data. For example:
//
//	event                           clock  the Tracker's record
//	retention runs                  12:00  Reached is 12:00
//	the clock is set back by 3 h    09:00  Open has a Period from 09:00, which is Running: it has no end yet
//	records are written for 30 min  09:30  no change
//	the clock is set right          12:30  Closed has the Period from 09:00 to 09:30, with a Lag of 3 h
//
// A record dated 09:10 then counts as written at 12:10. Readers compute that from a History, the immutable copy of the
// periods that publish makes.
//
// If nobody sets the clock right, it passes 12:00 by itself, and the suspicion "lapses". Perhaps the clock was fast
// before, and is right now. The period's Lag is 0, so no date is shifted unless the clock still jumps forward later.
//
// In a tie, if broker A shows 12:00 and B 09:00, both open a period from about 09:00. A Lag is measured against the
// local clock. So A, which may take over B's data, has a Lag of 3 h (its Lead over B), and B has one of 0.

const (
	// tolerance is how far a clock may lie behind a date that it has reached without becoming suspect.
	tolerance = 2000
	// margin widens a period at both ends, since smaller steps of a clock go unnoticed.
	margin = 1000
	// reportDelay is how long a peer's clock may have been slow before the vote shows it.
	reportDelay = 10_000
	// unsavedMax is how long a killed process is assumed to have run after it saved its Record.
	unsavedMax = 15 * 60_000
	// correctionMin is the least jump that counts as a correction after the suspicion has lapsed.
	correctionMin = 60_000
	// periodsMax bounds each list of periods. The oldest go first.
	periodsMax = 32
)

// Record is the state of a Tracker that outlives its process.
type Record struct {
	// Date is the clock's last reading. Reached is the latest date that retention may have taken for the present.
	Date    int64 `json:"date"`
	Reached int64 `json:"reached"`
	// Open has the periods of the current suspicion. Their lags are relative to the clock at Date.
	Open []Period `json:"open,omitempty"`
	// Closed has the periods of earlier suspicions, of which the last ended at CorrectedAt.
	Closed      []Period `json:"closed,omitempty"`
	CorrectedAt int64    `json:"correctedAt,omitempty"`
}

func (r Record) behindUntil() int64 { return r.Reached - tolerance }

// Observation is the state of a clock at one moment.
type Observation struct {
	Now int64
	// Step is by how much the clock has jumped since the last Observation.
	Step int64
	// Trusted is the latest date that retention may have used as the present since the last Observation.
	Trusted int64
	// Tied says that the cluster's clocks are split evenly between two dates, so that their vote has no majority.
	// Lead is then how far this clock is ahead of the slower half.
	Tied bool
	Lead int64
	// Alone says that no other process has a vote.
	Alone bool
}

func (o Observation) dateBeforeStep() int64 { return o.Now - o.Step }

// Tracker records the periods in which one clock may have been slow, so that the data which the clock has dated then
// does not expire early after a correction. Times are in milliseconds. It is not safe for concurrent use.
type Tracker struct {
	record      Record
	since       int64 // this clock's date when the running period began; History shifts no date shown since
	peerSuspect bool  // the clock of some peer is suspect
	history     *History
	// lapsed has the periods of suspicions that ended although nothing corrected the clock: it passed the date that it
	// had reached before, or the other side of a tie fell silent. Its next jump in this process is their correction.
	lapsed []Period
}

// Resume continues from the Record of the last process, which is zero if there was none. If the clock was suspect then,
// the time between the two processes counts as a jump, since downtime cannot be told from a correction.
func Resume(saved Record, o Observation) *Tracker {
	t := &Tracker{record: saved.clone()}
	// A period that was left running ends at the last date that the former process may have put on data: unsavedMax
	// after its save, but before this start, unless the clock has gone back.
	lastDate := saved.Date + unsavedMax
	if o.Now > saved.Date {
		lastDate = min(lastDate, o.Now-margin) // endPeriod adds the margin again
	}
	t.endPeriod(lastDate, o.Now-saved.Date)

	t.Observe(o)
	t.publish()
	return t
}

// Observe takes the clock's present state. Package clock calls it when it has counted the votes.
func (t *Tracker) Observe(o Observation) {
	r := &t.record
	before := *r
	t.correctLapsed(o)
	r.Date = o.Now
	r.Reached = max(r.Reached, o.Trusted)

	suspect := o.Tied || o.Now < r.behindUntil()
	wasSuspect := len(r.Open) > 0
	if suspect {
		t.observeSuspect(o)
	} else if wasSuspect {
		t.observeNoLongerSuspect(o, before)
	}
}

// observeSuspect makes sure that a period is running. A period has only one lag, so each jump begins a new period.
func (t *Tracker) observeSuspect(o Observation) {
	if t.continuesPeriod(o) {
		return
	}
	t.endPeriod(o.dateBeforeStep(), o.Step)
	t.beginPeriod(o)
	t.publish()
}

// beginPeriod opens a running period at the present date. If this clock is the faster one in a tie, the period begins
// at the slower clock's date instead, since this process may take over data which that clock has dated.
func (t *Tracker) beginPeriod(o Observation) {
	t.since = o.Now - margin
	p := Period{From: t.since, Lag: o.Lead, Running: true}
	if o.Lead > 0 {
		p.From = o.Now - o.Lead - reportDelay
	}
	t.record.Open = newest(append(t.record.Open, p))
}

// continuesPeriod reports whether a period is running, and no clock has been set since it began. A jump of this clock
// shows in Step, and a jump of the slower half of a tie changes Lead.
func (t *Tracker) continuesPeriod(o Observation) bool {
	return o.Step == 0 && slices.ContainsFunc(t.record.Open, func(p Period) bool {
		leadAtBegin := p.Lag // as beginPeriod has set it
		return p.Running && leadAtBegin == o.Lead
	})
}

// endPeriod ends the running period at lastDate, the clock's reading just before it jumped by step. The dates of all
// open periods now lie that much further behind the clock, so their lags grow by step.
func (t *Tracker) endPeriod(lastDate, step int64) {
	for i, p := range t.record.Open {
		t.record.Open[i] = Period{From: p.From, To: p.end(lastDate), Lag: p.Lag + step}
	}
}

// observeNoLongerSuspect ends the suspicion, by a lapse or by a correction. before is the record as of the previous
// observation.
func (t *Tracker) observeNoLongerSuspect(o Observation, before Record) {
	uncorrected := t.continuesPeriod(o)
	wasBehind := before.Date < before.behindUntil()
	switch {
	case uncorrected && wasBehind: // the clock has passed the date that it had reached, merely by running
		t.lapse(before.behindUntil())
	case uncorrected && o.Alone: // the tie has ended only because the other side has fallen silent
		t.lapse(o.Now)
	default: // this clock was corrected, or the tie has been resolved
		t.endPeriod(o.dateBeforeStep(), o.Step)
		t.endSuspicion(o.Now)
	}
	t.publish()
}

// lapse ends the suspicion of a clock that has not jumped, and keeps its periods for a later jump.
func (t *Tracker) lapse(date int64) {
	t.endPeriod(date, 0)
	t.lapsed = newest(append(t.lapsed, t.record.Open...))
	t.endSuspicion(date)
}

// endSuspicion closes the open periods that have a lag, and drops the others.
func (t *Tracker) endSuspicion(date int64) {
	t.addClosed(t.record.Open)
	t.record.Open = nil
	t.record.CorrectedAt = date
}

// correctLapsed adds the clock's jump, if any, to the lags of the lapsed periods. Once the newest lag has reached
// correctionMin, the clock has turned out slow after all, and the periods move to Record.Closed.
func (t *Tracker) correctLapsed(o Observation) {
	for i := range t.lapsed {
		t.lapsed[i].Lag += o.Step
	}
	if len(t.lapsed) == 0 || t.lapsed[len(t.lapsed)-1].Lag < correctionMin {
		return
	}

	t.addClosed(t.lapsed)
	t.lapsed = nil
	t.record.CorrectedAt = o.Now
	t.publish()
}

// addClosed adds to Record.Closed those periods whose clock has turned out slow. The list is sorted by corrected end.
func (t *Tracker) addClosed(periods []Period) {
	all := slices.Concat(t.record.Closed, periods)
	all = slices.DeleteFunc(all, func(p Period) bool { return p.Lag <= tolerance || p.Running })
	slices.SortFunc(all, func(a, b Period) int {
		return cmp.Or(cmp.Compare(a.To+a.Lag, b.To+b.Lag), cmp.Compare(a.From, b.From), cmp.Compare(a.Lag, b.Lag))
	})
	t.record.Closed = newest(slices.Compact(all))
}

func newest(periods []Period) []Period { return periods[max(len(periods)-periodsMax, 0):] }

// Learn merges the Records of the peers, because this process may take over data that their clocks have dated. The
// caller leaves out the Open periods of a peer that is down.
func (t *Tracker) Learn(peers []Record) {
	r := &t.record
	before := *t
	t.peerSuspect = false
	for _, peer := range peers {
		t.peerSuspect = t.peerSuspect || len(peer.Open) > 0
		t.addClosed(peer.Closed)
		if peer.CorrectedAt <= r.Date+tolerance { // ignore a date in this clock's future
			r.CorrectedAt = max(r.CorrectedAt, peer.CorrectedAt)
		}
	}

	samePast := r.CorrectedAt == before.record.CorrectedAt && slices.Equal(r.Closed, before.record.Closed)
	if !samePast || t.peerSuspect != before.peerSuspect {
		t.publish()
	}
}

func (t *Tracker) publish() {
	r := &t.record
	t.history = &History{
		periods: slices.Concat(r.Closed, r.Open), suspect: len(r.Open) > 0, since: t.since,
		peerSuspect: t.peerSuspect, correctedAt: r.CorrectedAt,
	}
}

// BehindUntil returns the date below which the clock is suspect.
func (t *Tracker) BehindUntil() int64 { return t.record.behindUntil() }

// History returns the same pointer until something changes.
func (t *Tracker) History() *History { return t.history }

// Record returns the state to save.
func (t *Tracker) Record() Record { return t.record.clone() }

func (r Record) clone() Record {
	r.Open = slices.Clone(r.Open)
	r.Closed = slices.Clone(r.Closed)
	return r
}
