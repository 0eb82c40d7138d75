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

// isolationGate holds a Client's other receivers back. They start a handler only if the pause is over and the gate is
// not shut. The pause ends by the clock, whereas a shut gate waits for the broker.
type isolationGate struct {
	mu               sync.Mutex
	pausedUntil      time.Time
	shut             bool // from before Unaccompanied is sent, until Accompanied is saved or the suspect is done
	openingRequested bool // set by another receiver that has a message after the pause; starts step 3
}

// suspectRun is the progress of one suspect's delivery. Its flags stay set until the next suspect.
type suspectRun struct {
	mayStart       bool // a handler may take the suspect
	acceptsCompany bool // the receiver no longer tries to run it alone
}

const (
	// pauseGrowth is the factor by which a crash in company lengthens the pause. With 5, ten starts are enough to
	// blame even a job that crashes only after four hours.
	pauseGrowth = 5
	// pauseGrowthsMax ends that growth at four and a half days.
	pauseGrowthsMax = 7
)

// pauseFor returns the length of a suspect's own pause. With a fixed pause, a job that crashes later than that would
// always have company, and never be blamed. So the pause grows:
//
//	crashes in company   own pause
//	up to 2              0: all such suspects share the isolation's first 5 s (othersPause)
//	3                    25 s
//	4                    125 s, and so on
//
// An own pause applies twice: first for the other handlers to return, and then for the suspect to run alone.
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

// gateOfOtherIsolation returns the gate of another receiver's isolation, or nil. A gateway's receiver is exempt, since
// it runs no job that could crash.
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

// beginSuspectRunLocked takes step 1 for a suspect that has just been fetched.
func (r *receiver) beginSuspectRunLocked(l *lease) {
	r.isolation.suspect = l
	r.isolation.run = suspectRun{}
	l.savedCompany = share.Accompanied // what the broker assumes at each delivery
	pause := pauseFor(l.crashes)
	if pause == 0 {
		return // the shared pause has begun with the isolation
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
// result or its lock is lost. Each step takes two calls, between which the broker's response sets l.savedCompany:
//
//	step   the call finds              and then
//	2      no other handler running    shuts the gate, and reports Unaccompanied
//	2      Unaccompanied saved         starts the suspect
//	3      the opening requested       reports Accompanied
//	3      Accompanied saved           opens the gate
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
		return // step 1: the other handlers still have time to finish
	}

	if othersRun || gate.openingRequested {
		run.acceptsCompany = true
	}
	if run.acceptsCompany { // step 3, or a start in company
		if l.savedCompany != share.Accompanied {
			l.reportCompanyLocked(share.Accompanied)
			return
		}
		gate.shut = false
	} else { // step 2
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

// reportCompanyLocked sends the suspect's company in a renewal. It does nothing while another renewal is under way, or
// while the lock is orphaned, that is, has yet to be reclaimed from the broker. The next call of superviseSuspectLocked
// then tries again.
func (l *lease) reportCompanyLocked(company share.Company) {
	if l.renewalPending || l.orphaned {
		return
	}
	l.savedCompany = 0 // not known until the broker responds
	l.renewLocked(share.Remark{Company: company})
	wake.Up(l.session.wake)
}

// endSuspectRunLocked ends the suspect's own pause, when its result is saved or its lock is lost.
func (r *receiver) endSuspectRunLocked() {
	r.isolation.suspect = nil
	gate := r.isolation.gate
	gate.mu.Lock()
	defer gate.mu.Unlock()
	gate.pausedUntil = r.isolation.since.Add(othersPause) // back to the pause with which the isolation began
	gate.shut = false
}
