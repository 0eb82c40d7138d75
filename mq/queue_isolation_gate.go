package mq

import (
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A suspect is a message that was in flight when its process crashed, and so may be the cause. To find out, a receiver
// runs its suspects one at a time, which is called an isolation (queue_isolation.go). But a crash proves nothing if a
// handler of another queue was running too. So this file holds the Client's other receivers back meanwhile.
//
// The broker counts the crashes, and so must know beforehand whether the suspect has "company". The receiver tells it
// in a renewal of the suspect's lock (its lease): Unaccompanied if no other handler of the Client runs, or else
// Accompanied. Only an unaccompanied crash counts towards giving the message up. Invariant: while the broker may take
// the suspect for unaccompanied, no other receiver starts a handler.
//
//  1. The other receivers pause: they start no handlers, and their running ones have time to return.
//  2. If those have returned, the isolating receiver shuts the gate, reports Unaccompanied, and starts the suspect once
//     the broker has saved that. If the pause ends first, the suspect starts in company.
//  3. The suspect may be a long and innocent job, or may be waiting for another queue. So if the pause is over and
//     another receiver has a message, the isolating receiver reports Accompanied, and opens the gate once that is
//     saved.
//
// A job that crashes only after the pause would thus never be blamed. So the pause grows with the suspect's crashes in
// company: up to two, it shares the first 5 s of the isolation (othersPause) with the other suspects; after three it
// gets 25 s of its own, after four 125 s, and so on.

const (
	// pauseGrowth is the factor by which a crash in company lengthens the pause. With 5, even a job that crashes only
	// after four hours has had its three crashes alone by its tenth start.
	pauseGrowth = 5
	// pauseGrowthsMax ends that growth at four and a half days.
	pauseGrowthsMax = 7
)

// isolationGate holds a Client's other receivers back during an isolation. Until pausedUntil they start no handler.
// After that they start none while the gate is shut, but a receiver with a message requests its opening. The isolating
// receiver then reports the suspect as accompanied, and opens the gate when the broker has saved that.
type isolationGate struct {
	mu               sync.Mutex
	pausedUntil      time.Time
	shut             bool // the broker may take the suspect for unaccompanied
	openingRequested bool // the pause is over, and another receiver has had a message to start
}

// suspectRun is the progress of one suspect's delivery.
type suspectRun struct {
	mayStart       bool // a handler may take the suspect
	acceptsCompany bool // the receiver no longer tries to run it alone
}

// pauseFor returns the length of a suspect's own pause, or 0 if it has had too few crashes in company to get one. The
// pause applies twice: while the other handlers return, and again from the suspect's start.
func pauseFor(crashes share.Crashes) time.Duration {
	growths := min(int(crashes.InCompany())-share.CrashesToIsolate, pauseGrowthsMax)
	if growths <= 0 {
		return 0
	}
	pause := othersPause
	for range growths {
		pause *= pauseGrowth
	}
	return pause
}

// gateOfOtherIsolation returns the gate that applies to the receiver, or nil. A gateway's receiver is exempt, since it
// runs no job that could crash.
func (r *receiver) gateOfOtherIsolation() *isolationGate {
	if r.isolation.active || r.q.cfg.onlyForwards() {
		return nil
	}
	return r.q.c.isolationGate.Load()
}

// pausedForOtherIsolation reports whether the pause for another receiver's isolation still lasts.
func (r *receiver) pausedForOtherIsolation() bool {
	gate := r.gateOfOtherIsolation()
	if gate == nil {
		return false
	}
	gate.mu.Lock()
	defer gate.mu.Unlock()
	return time.Now().Before(gate.pausedUntil)
}

// passesIsolationGateLocked reports whether the receiver may start a handler. After the pause, a receiver that has a
// message asks for the gate to be opened.
func (r *receiver) passesIsolationGateLocked() bool {
	gate := r.gateOfOtherIsolation()
	if gate == nil {
		return true
	}
	gate.mu.Lock()
	defer gate.mu.Unlock()
	if time.Now().Before(gate.pausedUntil) {
		return false
	}
	if slices.ContainsFunc(r.members, func(m *shareMember) bool { return m.awaitingHandler > 0 }) {
		gate.openingRequested = true
	}
	return !gate.shut
}

// beginSuspectRunLocked takes a suspect that has just been fetched.
func (r *receiver) beginSuspectRunLocked(l *lease) {
	r.isolation.suspect = l
	r.isolation.run = suspectRun{}
	l.savedCompany = share.Accompanied
	pause := pauseFor(l.crashes)
	if pause == 0 {
		return
	}

	r.q.c.cfg.Logger.Warn("the client's queues pause, so that a message that keeps being in flight during crashes runs alone",
		"queue", r.q.cfg.Name, "message", l.String(), "id", l.message.ID, "for at most", 2*pause, "cure", "wait, or cancel the message")
	gate := r.isolation.gate
	gate.mu.Lock()
	defer gate.mu.Unlock()
	gate.pausedUntil = time.Now().Add(pause)
	gate.openingRequested = false
}

// superviseSuspectLocked takes the steps 2 and 3. The isolating receiver calls it repeatedly until the suspect has a
// verdict or its lock is lost. One call reports the company, and a later one finds that saved, and lets the suspect or
// the other receivers start.
func (r *receiver) superviseSuspectLocked(now time.Time) {
	l := r.isolation.suspect
	run := &r.isolation.run
	gate := r.isolation.gate
	gate.mu.Lock()
	defer gate.mu.Unlock()

	// Client.handedOut counts the messages that handlers have, which may include the suspect.
	ownHandlers := int64(btoi(l.state == leaseHandedOut))
	othersRun := r.q.c.handedOut.Load() > ownHandlers
	if othersRun && !gate.shut && now.Before(gate.pausedUntil) {
		return // the other handlers still have time to finish
	}

	// The gate shuts before "unaccompanied" is sent, and opens only after "accompanied" is saved.
	if othersRun || gate.openingRequested {
		run.acceptsCompany = true
	}
	if run.acceptsCompany {
		if l.savedCompany != share.Accompanied {
			l.reportCompanyLocked(share.Accompanied)
			return
		}
		gate.shut = false
	} else {
		gate.shut = true
		if l.savedCompany != share.Unaccompanied {
			l.reportCompanyLocked(share.Unaccompanied)
			return
		}
	}

	if !run.mayStart {
		r.startSuspectLocked(now)
	}
}

// startSuspectLocked lets a handler take the suspect. If the suspect runs alone, the other receivers' pause begins
// anew. The caller holds the gate's mutex too.
func (r *receiver) startSuspectLocked(now time.Time) {
	iso := &r.isolation
	iso.run.mayStart = true
	r.wakeHandlers.Broadcast()
	if iso.run.acceptsCompany {
		return
	}

	l := iso.suspect
	if pause := pauseFor(l.crashes); pause > 0 {
		iso.gate.pausedUntil = now.Add(pause)
	}
	if l.lastChance() {
		r.q.c.alerts.Warn("a message runs alone for the last time, and is given up if the process ends",
			"queue", r.q.cfg.Name, "message", l.String(), "id", l.message.ID)
	}
}

// reportCompanyLocked sends the suspect's company in a renewal. While another renewal or a reclaim of the lock is under
// way it does nothing, and the next call of superviseSuspectLocked tries again.
func (l *lease) reportCompanyLocked(company share.Company) {
	if l.renewalPending || l.orphaned {
		return
	}
	l.savedCompany = 0 // not known until the broker responds
	l.renewLocked(share.Remark{Company: company})
	wake.Up(l.session.wake)
}

// endSuspectRunLocked ends the suspect's own pause, when its verdict is saved or its lock is lost.
func (r *receiver) endSuspectRunLocked() {
	r.isolation.suspect = nil
	gate := r.isolation.gate
	gate.mu.Lock()
	defer gate.mu.Unlock()
	gate.pausedUntil = r.isolation.since.Add(othersPause) // back to the pause with which the isolation began
	gate.shut = false
}
