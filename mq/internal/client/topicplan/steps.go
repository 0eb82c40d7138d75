package topicplan

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// Op is the kind of a Step.
type Op uint8

// A plan ends with one of these.
const (
	// Done says that nothing is left to do.
	Done Op = iota
	// RefuseEvents refuses an event queue, because its topic only compacts by the brokers' default.
	RefuseEvents
	// RefuseJobs refuses to delete finished records, because the topic only compacts.
	RefuseJobs
)

// These ask for a fact, which the Result then has.
const (
	// ReadSettings asks for a topic's present settings.
	ReadSettings Op = iota + RefuseJobs + 1
	// ReadEnds asks whether a topic has ever had a record.
	ReadEnds
	// ReadQueues asks which queues read a topic.
	ReadQueues
	// ReadRegistry asks whether the queue's group is from a release that set share.KeyOwned on topics of events too.
	ReadRegistry
)

// These change a topic.
const (
	// CreateOwned creates a topic that is deleted with its last queue, unless the topic exists.
	CreateOwned Op = iota + ReadRegistry + 1
	// CreateShared creates a topic of events, unless the topic exists.
	CreateShared
	// Alter changes a topic's settings, all at once.
	Alter
	// DeleteTopic deletes a topic, if it exists.
	DeleteTopic
)

// These concern the queue as a whole.
const (
	// TopicsReady says that the topics exist, and keep their messages. A declaration now stores its group's settings. A
	// caller that needs only the topics stops here.
	TopicsReady Op = iota + DeleteTopic + 1
	// Register lists a sender's queue in its group, so that the brokers hold its jobs.
	Register
	// PurgeDelayed ends the delayed messages of the queue and of Plan.Unused.
	PurgeDelayed
	// DeleteGroup deletes the queue's progress and settings.
	DeleteGroup
)

// Step is the next thing that a plan needs.
type Step struct {
	Op    Op
	Topic string
	// Changes are those of Alter, or the settings of a new topic.
	Changes  []Change
	OnDenial OnDenial
	// If is the condition of Alter or DeleteTopic, or nil.
	If *share.TopicCondition
	// WithOwnName makes ReadQueues count a queue with the name of the deleted one, since that is a new queue.
	WithOwnName bool
	// Warnings are repeated with each step, for as long as they hold.
	Warnings []Warning
}

// OnDenial says what the client does if it lacks the right to a step.
type OnDenial uint8

const (
	// Fail ends the plan with the step's error.
	Fail OnDenial = iota
	// Warn logs that the topic may lose messages, and reports Denied.
	Warn
	// GoOn reports Denied.
	GoOn
)

// Outcome says how a step has ended.
type Outcome uint8

const (
	// Succeeded says that the step is done, or that the Result has the fact.
	Succeeded Outcome = iota
	// Denied says that the client lacks the right.
	Denied
	// Interrupted says that the step may or may not have happened.
	Interrupted
	// Missing says that the topic does not exist.
	Missing
	// Outdated says that the step's condition was false, so nothing has changed.
	Outdated
	// NameTaken says of Register that a consumer group has the queue's name.
	NameTaken
)

// Queues says which queues read a topic.
type Queues uint8

// The values of Queues.
const (
	UnknownQueues Queues = iota
	NoQueue
	OnlySubscribers
	SomeJobQueue
)

// Result is what came of a step.
type Result struct {
	Outcome    Outcome
	Settings   Settings // of ReadSettings
	HadRecords bool     // of ReadEnds
	Queues     Queues   // of ReadQueues
	OwnsEvents bool     // of ReadRegistry
}

// Warning is something about a topic that the client logs once.
type Warning struct {
	Kind  WarningKind
	Topic string
	// Queue is the queue that JobsAreKept concerns.
	Queue string
	// Keys are the settings that OwnLimitStays and RetentionLifted concern.
	Keys []string
}

// WarningKind is the kind of a Warning.
type WarningKind uint8

const (
	// OwnLimitStays says that a limit of the topic may delete unfinished messages.
	OwnLimitStays WarningKind = iota
	// RetentionLifted says that the plan overrides a limit of the brokers.
	RetentionLifted
	// CompactionLifted says that the plan overrides the brokers' compaction.
	CompactionLifted
	// CompactionStays says that compaction may delete unfinished messages.
	CompactionStays
	// HistoryIsDeleted says that a subscriber reads a topic of jobs.
	HistoryIsDeleted
	// JobsAreKept says that a job queue's topic does not delete finished jobs.
	JobsAreKept
)
