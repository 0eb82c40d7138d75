package topicplan

import "slices"

// Reliance is what keeps a sender's jobs. The sender makes it the precondition of its batches.
type Reliance uint8

const (
	// OnNothing is for a sender that can neither see nor arrange what keeps its jobs.
	OnNothing Reliance = iota
	// OnTopics says that the topics of all priorities keep every record.
	OnTopics
	// OnListing says that the brokers hold the jobs for the listed queue.
	OnListing
)

// Reliance returns what keeps the jobs of a sender whose plan is done.
func (p *Plan) Reliance() Reliance {
	if p.listing == listed {
		return OnListing
	}
	reliance, _ := p.relianceWithoutListing()
	return reliance
}

// relianceWithoutListing returns what keeps the jobs of a queue that is not listed, and whether a listing would keep
// them better. It would not if a topic only compacts, or hides its settings.
func (p *Plan) relianceWithoutListing() (_ Reliance, needsListing bool) {
	if !p.hasOwnName() {
		return OnNothing, true
	}
	for level := range p.topics {
		if role := p.role(level); role != awaitingTopic && role != unfitTopic {
			return OnNothing, true
		}
	}
	for _, t := range p.topics {
		if t.isHidden {
			return OnNothing, false
		}
		if !t.settings.keepsAll() {
			return OnNothing, t.settings.Deletes
		}
	}
	return OnTopics, false
}

// nextOfSender makes the brokers hold a sender's jobs.
func (p *Plan) nextOfSender() Step {
	switch p.listing {
	case listed: // an unused topic becomes one of jobs here, before the first job would give it a history
		return p.firstStep(p.startDeleting)
	case listingDenied:
		return p.keepAll()
	case nameTaken:
		return Step{}
	}
	if _, needsListing := p.relianceWithoutListing(); needsListing {
		return Step{Op: Register}
	}
	return Step{}
}

// keepAll is for a sender that must leave the declaration to the workers' account. Until then only a topic that deletes
// nothing holds the jobs. Priority 0 comes last, since its new role would make the other topics shared.
func (p *Plan) keepAll() Step {
	for level, t := range slices.Backward(p.topics) {
		role := p.role(level)
		if t.isLocked || (role != unusedTopic && role != idleTopic) {
			continue
		}
		step := p.lift(&t, KeyRetention, KeySize)
		if step.Op == Done {
			continue
		}
		if role == idleTopic && p.hasOwnName() {
			step.Changes = withMark(step.Changes, awaitsWorker)
		}
		return step
	}
	return Step{}
}
