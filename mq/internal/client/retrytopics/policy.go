package retrytopics

import (
	"github.com/vivarium-go/vivarium/mq/internal/client/receive"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Policy says what a receiver can do about a failure.
type Policy struct {
	// Letters says that the queue has a dead-letter topic, and Waits that the receiver may add to the waiting topic.
	Letters, Waits bool
	// SoleWriter says that the brokers write no dead letters, and drop what they give up. It implies Letters.
	SoleWriter bool
	// RecordDeliveriesMax is how often one record is run. 0: not known.
	RecordDeliveriesMax int32
	// CountsCrashes says that a suspect's crashes count towards DeliveriesMax, which is unlimited unless positive.
	CountsCrashes bool
	DeliveriesMax int32
}

// Failure is a delivery that has not succeeded.
type Failure struct {
	// Outcome is what vivarium's brokers would be sent.
	receive.Outcome
	Postponed bool
	// RecordDeliveries is the brokers' count, which begins anew with each copy of a job.
	RecordDeliveries int32
	// Suspect says that the record is marked, so that its redelivery would count as a crash.
	Suspect bool
}

// Interrupted reports whether a stop of the receiver has caused the failure.
func (f Failure) Interrupted() bool { return f.Untouched && !f.Postponed }

// Replacement is a kind of record that takes the place of a failed message.
type Replacement uint8

// The kinds of replacement.
const (
	NoReplacement Replacement = iota
	WaitingCopy
	DeadLetter
)

// WriteResult is how the attempts to write a replacement have ended.
type WriteResult uint8

const (
	// Acknowledged says that the brokers have stored the record.
	Acknowledged WriteResult = iota
	// Refused says that no further attempt would succeed.
	Refused
	// Interrupted says that the receiver stops, or has lost the message's lock.
	Interrupted
)

// Plan is the next step for a failed message. While Write names a record, the caller writes that record and calls
// After. Then it sends Outcome.
type Plan struct {
	Write   Replacement
	Outcome receive.Outcome
	// Unsupported says that the receiver must end, because it cannot postpone the message. Releases would use up the
	// deliveries of a healthy job.
	Unsupported bool

	policy  Policy
	failure Failure
}

// Plan returns the first step for a failure.
func (p Policy) Plan(f Failure) Plan {
	if f.Postponed && !p.Waits {
		return Plan{Outcome: receive.Outcome{Kind: share.Release}, Unsupported: true}
	}

	plan := Plan{Outcome: f.Outcome, policy: p, failure: f}
	spent := p.RecordDeliveriesMax > 0 && f.RecordDeliveries >= p.RecordDeliveriesMax // a release would give the record up
	keepsPlace := f.Interrupted() && f.Wait == 0 && f.RecordDeliveries == 1 && !f.Suspect
	if p.Waits && !keepsPlace && !f.Last {
		plan.Write = WaitingCopy
		return plan
	}
	if !f.Last && !spent {
		return plan
	}

	plan.Outcome.Last = true
	plan.Outcome.Failed = f.Failed || !f.Last
	if p.Letters {
		plan.Write = DeadLetter
	} else if !spent {
		plan.Outcome.Kind = share.Reject // the brokers do not know of the deliveries of earlier copies
	}
	return plan
}

// After returns the step that follows a write.
func (p Plan) After(result WriteResult) Plan {
	switch result {
	case Acknowledged:
		p.Outcome.Kind = share.Accept
		return Plan{Outcome: p.Outcome}
	case Interrupted: // never Reject: the brokers could not write the dead letter either
		return Plan{Outcome: receive.Outcome{Kind: share.Release, Awaited: p.Outcome.Awaited}}
	}

	if p.Write == WaitingCopy {
		p.policy.Waits = false
	} else {
		p.policy.Letters = false
	}
	return p.policy.Plan(p.failure)
}
