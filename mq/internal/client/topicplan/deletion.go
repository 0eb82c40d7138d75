package topicplan

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// fate is what a deletion does with a topic.
type fate uint8

const (
	unjudged fate = iota // no other group uses it, but the queue may have to spare it
	doomed
	disowned // it is kept once it has lost share.KeyOwned, so that a repeated call keeps it too
	kept
)

// Users is how the queue's coordinator has sorted the topics of a deletion, including those of replies and dead
// letters.
type Users struct {
	// Used are read by another group, or no queue has created them.
	Used, Unused []string
	// WithQueues are those of Used that another queue reads. ReadQueues may not show that queue to the client.
	WithQueues []string
}

// Delete returns the plan that deletes a queue. q.Topics has all topics that the queue's name reads.
func Delete(q Queue, b Brokers, users Users) *Plan {
	var names []string
	for _, name := range slices.Concat(users.Used, users.Unused) {
		if !slices.Contains(names, name) { // a queue may read the topic of its own replies
			names = append(names, name)
		}
	}

	p := newPlan(q, b, deleting, names)
	for i := range p.topics {
		t := &p.topics[i]
		t.exists = true
		t.holdsJobs = slices.Contains(q.Topics, t.name)
		t.isShared = slices.Contains(users.WithQueues, t.name)
		if slices.Contains(users.Used, t.name) {
			t.fate = kept
		} else if !t.holdsJobs {
			t.fate = doomed
		}
	}
	return p
}

// Kept returns the topics that a deletion keeps, from PurgeDelayed on.
func (p *Plan) Kept() []string { return p.withFate(kept) }

// Unused returns the other topics.
func (p *Plan) Unused() []string { return p.withFate(doomed) }

func (p *Plan) withFate(f fate) (names []string) {
	for _, t := range p.topics {
		if t.fate == f {
			names = append(names, t.name)
		}
	}
	return names
}

// nextOfDeletion deletes the group after the topics, because a repeated call needs it to find them. A sender may find
// the group meanwhile, and make the topics delete again. So they are released both before and after.
func (p *Plan) nextOfDeletion() Step {
	if step := p.firstStep(p.judge); step.Op != Done {
		return step
	}
	if p.passed == Done {
		return Step{Op: PurgeDelayed}
	}
	if step := p.firstStep(p.deleteTopic); step.Op != Done {
		return step
	}
	if step := p.firstStep(p.release); step.Op != Done || p.passed == DeleteGroup {
		return step
	}
	return Step{Op: DeleteGroup}
}

// judge decides the fate of a topic that no other group uses. One with hidden settings counts as the queue's.
func (p *Plan) judge(index int) Step {
	t := &p.topics[index]
	s := t.settings
	if t.fate == unjudged {
		hasOwnName := share.BaseTopic(t.name) == p.queue.Name
		needsSettings := t.exists && !t.isHidden && !(hasOwnName && p.queue.Kind.isBare())
		// Earlier releases set share.KeyOwned on topics of events too, so the queue may have found this one in use. But
		// if they have declared the queue, it may have created the topic, and its successor would run the jobs again.
		mayHaveHistory := !p.queue.Kind.isBare() && s.Owned == On && s.DeleteFinished != On && !s.CreatedForJobs()
		switch {
		case !hasOwnName && p.queue.Kind == Events:
			t.fate = kept
		case needsSettings && !t.isRead:
			return Step{Op: ReadSettings, Topic: t.name, OnDenial: GoOn}
		case !hasOwnName && s.mayAwaitWorker():
			t.fate = kept
		case mayHaveHistory && p.ownsEvents == unasked:
			return Step{Op: ReadRegistry}
		case mayHaveHistory && p.ownsEvents == no:
			t.fate = disowned
		default:
			t.fate = doomed
			if !hasOwnName && t.isRead {
				t.judgedAs = s.stamp()
				t.isJudged = true
			}
		}
	}

	if t.fate == disowned {
		if s.Owned == On && !t.isLocked {
			return alter(t.name, GoOn, Change{Key: share.KeyOwned})
		}
		t.fate = kept
	}
	return Step{}
}

// deleteTopic deletes a doomed topic, except that for the replies of a topic that is kept.
func (p *Plan) deleteTopic(index int) Step {
	t := &p.topics[index]
	base, hasSuffix := strings.CutSuffix(t.name, relay.RepliesSuffix)
	servesKeptTopic := hasSuffix && !t.holdsJobs && slices.Contains(p.Kept(), base)
	if t.fate != doomed || !t.exists || servesKeptTopic {
		return Step{}
	}
	condition := &share.TopicCondition{OnlyUser: []byte(p.queue.Name)}
	if t.isJudged {
		condition.Seen = new(t.judgedAs)
	}
	return Step{Op: DeleteTopic, Topic: t.name, If: condition}
}

// rereadKept forgets what other clients may have changed during a step that has taken its time.
func (p *Plan) rereadKept() {
	for i := range p.topics {
		p.topics[i].isRead = false
		p.topics[i].hasQueues = false
	}
}

// release gives the records of a kept topic of jobs back to their retention, unless another job queue needs the topic.
func (p *Plan) release(index int) Step {
	t := &p.topics[index]
	switch {
	case t.fate != kept || !t.holdsJobs || !t.exists || t.isHidden || t.isLocked:
		return Step{}
	case !t.isRead:
		return Step{Op: ReadSettings, Topic: t.name, OnDenial: GoOn}
	}

	s := t.settings
	hasOwnName := share.BaseTopic(t.name) == p.queue.Name
	// After the first round, only a sender that has outlived the deletion can have set the mark.
	awaitedQueue := hasOwnName && s.Mark == awaitsWorker && s.DeleteFinished == Unset && p.passed != DeleteGroup
	if awaitedQueue {
		return p.releasing(t)
	}

	isQueues := p.queue.Kind == Jobs || (hasOwnName && s.CreatedForJobs())
	switch {
	case !isQueues || s.DeleteFinished != On:
		return Step{}
	case !t.hasQueues:
		return Step{Op: ReadQueues, Topic: t.name, WithOwnName: p.passed == DeleteGroup}
	case t.queues == OnlySubscribers:
		return p.releasing(t)
	case t.queues == NoQueue && !t.isShared:
		return p.releasing(t)
	}
	return Step{}
}

// releasing returns the step that releases a topic. share.KeyKeepUnfinished goes on holding the records of any queue,
// also of one that is being declared right now.
func (p *Plan) releasing(t *topic) Step {
	changes := []Change{{share.KeyKeepUnfinished, "true"}}
	if t.settings.DeleteFinished == On {
		changes = append(changes, Change{Key: share.KeyDeleteFinished})
	}
	if t.settings.Retention != OwnLimit && !t.settings.HoldsLetters {
		changes = append(changes, Change{Key: KeyRetention})
	}
	return alter(t.name, GoOn, withMark(changes, releasedBy(p.queue.Name))...)
}
