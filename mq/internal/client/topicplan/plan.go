package topicplan

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Kind is the kind of a queue.
type Kind uint8

const (
	// Jobs is a job queue.
	Jobs Kind = iota
	// Events is a subscriber.
	Events
	// Bare is the queue of a gateway or a tool. It creates its topics, and otherwise leaves them as they are.
	Bare
	// BareDeleting is a Bare queue whose declaration makes its topics delete finished records.
	BareDeleting
)

func (k Kind) isBare() bool { return k == Bare || k == BareDeleting }

// Queue is the queue that a plan serves.
type Queue struct {
	Name   string
	Kind   Kind
	Topics []string // by priority
}

// Brokers says what the brokers support.
type Brokers struct {
	Vivarium bool
	// InMemory says that the client embeds them, and that they have no disk. It only spares a warning.
	InMemory bool
}

// act is what a plan is for.
type act uint8

const (
	sending act = iota
	declaring
	keepingLetters
	deleting
)

// fact is a yes or no that the plan has to ask for.
type fact uint8

const (
	unasked fact = iota
	no
	yes
)

func factOf(isTrue bool) fact {
	if isTrue {
		return yes
	}
	return no
}

// topic is what a plan knows of one topic.
type topic struct {
	name       string
	exists     bool
	isRead     bool // settings are the present ones, as far as the plan knows
	settings   Settings
	hadRecords fact
	isHidden   bool // the client may not read the settings
	isLocked   bool // the client may not change them

	// These are for a deletion.
	fate      fate
	judgedAs  share.TopicStamp // the settings by which it is doomed, if it has another queue's name
	isJudged  bool             // judgedAs is set
	holdsJobs bool             // the topic is one of the queue's priorities, and not for its replies or dead letters
	isShared  bool             // see Users.WithQueues
	queues    Queues
	hasQueues bool // queues has been read
}

// listing says whether the queue's group lists the queue for its topic, so that the brokers hold its jobs.
type listing uint8

const (
	unlisted listing = iota
	listed
	listingDenied
	nameTaken
)

// Plan is one call's way from the facts to the settings that a queue needs. It is not safe for concurrent use.
type Plan struct {
	queue   Queue
	brokers Brokers
	act     act
	topics  []topic  // by priority, except in a deletion
	further []Change // see KeepLetters

	listing    listing
	ownsEvents fact
	// passed is the last of TopicsReady, PurgeDelayed and DeleteGroup that the client has reported, or Done.
	passed Op

	warnings []Warning // collected by one call of Next
}

// Send returns the plan of a sender, before its first message.
func Send(q Queue, b Brokers) *Plan { return newPlan(q, b, sending, q.Topics) }

// Declare returns the plan of a declaration, or of a receiver.
func Declare(q Queue, b Brokers) *Plan { return newPlan(q, b, declaring, q.Topics) }

// KeepLetters returns the plan for a queue's dead-letter topic, which gets some further settings if it is new.
func KeepLetters(q Queue, b Brokers, letters string, further []Change) *Plan {
	p := newPlan(q, b, keepingLetters, []string{letters})
	p.further = further
	return p
}

func newPlan(q Queue, b Brokers, act act, names []string) *Plan {
	p := &Plan{queue: q, brokers: b, act: act, topics: make([]topic, len(names))}
	for i, name := range names {
		p.topics[i].name = name
	}
	return p
}

// Listed notes that the queue's group lists the queue for its topic.
func (p *Plan) Listed() {
	p.listing = listed
	if p.passed == TopicsReady {
		p.rereadBeforeDeleting()
	}
}

// Created notes that the client has itself created all of the plan's topics, with InitialSettings.
func (p *Plan) Created() {
	for level := range p.topics {
		t := &p.topics[level]
		t.exists = true
		t.isRead = true
		t.settings = Settings{}.with(p.InitialSettings(level))
	}
}

// Next returns the next step. It returns the same step until the client has called Report.
func (p *Plan) Next() Step {
	p.warnings = nil
	var step Step
	if p.act == deleting {
		step = p.nextOfDeletion()
	} else {
		step = p.nextOfSetup()
	}
	step.Warnings = p.warnings
	return step
}

// firstStep returns the step of the first topic for which a rule has one.
func (p *Plan) firstStep(rule func(index int) Step) Step {
	for i := range p.topics {
		if step := rule(i); step.Op != Done {
			return step
		}
	}
	return Step{}
}

func (p *Plan) warn(kind WarningKind, topic string) {
	p.warnings = append(p.warnings, Warning{Kind: kind, Topic: topic, Queue: p.queue.Name})
}

// Report tells the plan what came of its last step.
func (p *Plan) Report(step Step, r Result) {
	switch step.Op {
	case TopicsReady:
		p.passed = step.Op
		if p.act == declaring {
			p.rereadBeforeDeleting()
		}
	case PurgeDelayed, DeleteGroup:
		p.passed = step.Op
		p.rereadKept()
	case Register:
		p.reportRegistration(r.Outcome)
	case ReadRegistry:
		p.ownsEvents = factOf(r.OwnsEvents)
	default:
		i := slices.IndexFunc(p.topics, func(t topic) bool { return t.name == step.Topic })
		p.topics[i].report(step, r)
	}
}

func (p *Plan) reportRegistration(outcome Outcome) {
	switch outcome {
	case Succeeded:
		p.Listed()
	case Denied:
		p.listing = listingDenied
	case NameTaken:
		p.listing = nameTaken
	}
}

func (t *topic) report(step Step, r Result) {
	switch {
	case r.Outcome == Missing: // another client has deleted it
		*t = topic{name: t.name, fate: t.fate, holdsJobs: t.holdsJobs, isShared: t.isShared}
	case r.Outcome == Outdated && step.Op == DeleteTopic:
		t.fate = kept
		t.isShared = true
		t.isRead = false
		t.hasQueues = false
	case r.Outcome == Outdated:
		t.isRead = false
		t.hadRecords = unasked
	case r.Outcome == Interrupted:
		t.isRead = false
	case r.Outcome == Denied && step.Op == ReadSettings:
		t.isHidden = true
	case r.Outcome == Denied:
		t.isLocked = true
	default:
		t.learn(step, r)
	}
}

// learn notes the fact or the change of a step that has succeeded.
func (t *topic) learn(step Step, r Result) {
	switch step.Op {
	case ReadSettings:
		t.isRead = true
		t.settings = r.Settings
	case ReadEnds:
		t.hadRecords = factOf(r.HadRecords)
	case ReadQueues:
		t.hasQueues = true
		t.queues = r.Queues
	case CreateOwned, CreateShared: // another client may have been first, so the settings are still unknown
		t.exists = true
	case Alter:
		t.settings = t.settings.with(step.Changes)
	case DeleteTopic:
		t.exists = false
	}
}
