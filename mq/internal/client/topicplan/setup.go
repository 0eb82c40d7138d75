package topicplan

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file has the plans of a sender, of a declaration and of a dead-letter topic. Each rule looks only at what the
// plan knows now. So if a topic is deleted in the meantime, the first rule creates it again.

func (p *Plan) nextOfSetup() Step {
	if step := p.firstStep(p.prepare); step.Op != Done {
		return step
	}
	wantsDeletion := p.queue.Kind == Jobs || (p.queue.Kind == BareDeleting && p.act == declaring)
	switch {
	case p.act == keepingLetters:
		return Step{}
	case p.passed != TopicsReady:
		return Step{Op: TopicsReady}
	case !wantsDeletion || !p.brokers.Vivarium:
		return Step{}
	case p.act == sending:
		return p.nextOfSender()
	}

	if p.role(0) == sharedTopic {
		p.warn(JobsAreKept, p.topics[0].name)
	}
	return p.firstStep(p.startDeleting)
}

// prepare creates a topic, and gives it the settings that keep its unfinished messages.
func (p *Plan) prepare(level int) Step {
	t := &p.topics[level]
	isPublisher := p.act == sending && p.queue.Kind == Events && level == 0 // like a producer, it leaves a topic as it is
	switch {
	case !t.exists && p.CreatesShared(level):
		return Step{Op: CreateShared, Topic: t.name, Changes: p.InitialSettings(level)}
	case !t.exists:
		return Step{Op: CreateOwned, Topic: t.name, Changes: p.InitialSettings(level)}
	case p.queue.Kind.isBare() || isPublisher || t.isHidden:
		return Step{}
	case !t.isRead:
		return Step{Op: ReadSettings, Topic: t.name, OnDenial: Warn}
	case p.role(level) == undecided:
		return Step{Op: ReadEnds, Topic: t.name}
	case p.queue.Kind == Events && p.act != keepingLetters && !t.settings.Deletes && !t.settings.OwnPolicy:
		return Step{Op: RefuseEvents, Topic: t.name}
	case t.isLocked:
		return Step{}
	}

	if changes := p.markPriority(level); changes != nil {
		return alter(t.name, Warn, changes...)
	}
	return p.protect(level)
}

// markPriority says on a topic with the name of a priority whether it is one (share.StandsAlone).
func (p *Plan) markPriority(level int) []Change {
	t := &p.topics[level]
	if !p.brokers.Vivarium || p.act == keepingLetters || share.BaseTopic(t.name) == t.name {
		return nil
	}
	s := t.settings
	isConfigured := s.Owned == On || s.KeepsUnfinished || s.DeleteFinished == On
	switch {
	case level == 0 && s.Owned != Off && !isConfigured:
		return []Change{{share.KeyOwned, "false"}}
	case level > 0 && s.Owned == Off: // the receivers must find the messages that are sent with this priority
		return []Change{{Key: share.KeyOwned}}
	}
	return nil
}

// protect keeps the brokers' defaults from deleting a topic's unfinished messages.
func (p *Plan) protect(level int) Step {
	t := &p.topics[level]
	s := t.settings
	switch p.role(level) {
	case awaitingTopic, deletingTopic, unfitTopic:
		if s.DeleteFinished == On && s.Retention == OwnLimit { // that limit spares unfinished jobs
			return p.lift(t, KeySize)
		}
		return p.lift(t, KeyRetention, KeySize)
	}

	if !p.brokers.Vivarium || !s.Deletes { // no retention could wait
		return p.lift(t)
	}
	if !s.KeepsUnfinished {
		return alter(t.name, Warn, Change{share.KeyKeepUnfinished, "true"})
	}
	if s.DeleteFinished == On && !p.brokers.InMemory {
		p.warn(HistoryIsDeleted, t.name)
	}
	return p.lift(t, KeySize)
}

func (p *Plan) lift(t *topic, keys ...string) Step {
	changes, warnings := LiftLimits(t.name, t.settings, keys...)
	p.warnings = append(p.warnings, warnings...)
	return alter(t.name, Warn, changes...)
}

// alter returns the step that makes some changes, or Done if there are none.
func alter(topic string, onDenial OnDenial, changes ...Change) Step {
	if len(changes) == 0 {
		return Step{}
	}
	return Step{Op: Alter, Topic: topic, Changes: changes, OnDenial: onDenial}
}

// LiftLimits returns the changes that turn off the given kinds of retention and the compaction, where a topic has them
// from the brokers' defaults. A topic's own settings are its operator's choice, and get only a warning.
func LiftLimits(topic string, s Settings, keys ...string) (changes []Change, warnings []Warning) {
	for _, key := range keys {
		limit := s.Retention
		if key == KeySize {
			limit = s.Size
		}
		switch {
		case limit == NoLimitYet && key == KeyRetention:
			changes = append(changes, Change{key, Unlimited})
		case limit == InheritedLimit:
			changes = append(changes, Change{key, Unlimited})
			warnings = append(warnings, Warning{Kind: RetentionLifted, Topic: topic, Keys: keys})
		case limit == OwnLimit:
			warnings = append(warnings, Warning{Kind: OwnLimitStays, Topic: topic, Keys: []string{key}})
		}
	}

	// A subscriber deletes nothing, so with a retention of -1 that was given, compaction is its topic's only bound.
	retentionIsOff := s.Retention == InheritedNone || s.Retention == OwnNone
	isOnlyBound := retentionIsOff && !slices.Contains(keys, KeyRetention)
	if s.mayEndCompaction() && !isOnlyBound {
		changes = append(changes, Change{KeyPolicy, PolicyDelete})
		warnings = append(warnings, Warning{Kind: CompactionLifted, Topic: topic})
	} else if s.Compacts {
		warnings = append(warnings, Warning{Kind: CompactionStays, Topic: topic})
	}
	return changes, warnings
}

// mayDelete reports whether a topic that does not delete finished jobs may begin to. Waiting jobs must be held first,
// or another queue could finish them.
func (p *Plan) mayDelete(level int) bool {
	switch p.role(level) {
	case unusedTopic, unfitTopic:
		return true
	case awaitingTopic, idleTopic:
		return p.listing == listed
	}
	return false
}

// AwaitsListing reports whether a declaration that is done goes on after Listed, and then makes all topics delete. In
// any other case the coordinator's agreement leads to a second plan, if one is needed.
func (p *Plan) AwaitsListing() bool {
	if p.queue.Kind != Jobs || p.listing == listed {
		return false
	}
	for level, t := range p.topics {
		if p.role(level) != awaitingTopic || t.settings.KeepsUnfinished {
			return false
		}
	}
	return true
}

// rereadBeforeDeleting forgets the settings of the topics that are about to delete finished jobs. Another client may
// have changed their roles since they were read.
func (p *Plan) rereadBeforeDeleting() {
	if p.queue.Kind != Jobs || !p.brokers.Vivarium {
		return
	}
	for level := range p.topics {
		if p.mayDelete(level) {
			p.topics[level].isRead = false
		}
	}
}

// startDeleting makes a topic delete finished jobs, if its role allows that.
func (p *Plan) startDeleting(level int) Step {
	t := &p.topics[level]
	onDenial := Fail
	if p.act == sending { // the workers' account may have more rights
		onDenial = GoOn
	}
	switch {
	case !p.mayDelete(level) || t.settings.DeleteFinished == On:
		return Step{}
	case onDenial == GoOn && (t.isHidden || t.isLocked):
		return Step{}
	case !t.isRead:
		return Step{Op: ReadSettings, Topic: t.name, OnDenial: onDenial}
	case !t.settings.Deletes:
		return Step{Op: RefuseJobs, Topic: t.name}
	}

	changes := []Change{{share.KeyDeleteFinished, "true"}}
	if t.settings.Mark != unmarked {
		changes = append(changes, Change{Key: share.KeyRole})
	}
	step := alter(t.name, onDenial, changes...)
	if !p.hasOwnName() { // the sender of the topic's name may begin to rely on the topic, without being listed
		step.If = &share.TopicCondition{Seen: new(t.settings.stamp())}
	}
	return step
}
