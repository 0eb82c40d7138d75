package topicplan

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file has a small cluster, and clients that take their plans' steps on it as package mq does. Both are
// comparable values, so that a walk can remember them.

// The queues of the topic "mail".
const (
	mail = iota
	mailers
	audit
	queueCount
)

var (
	queueNames = [queueCount]string{"mail", "mailers", "audit"}
	topicNames = [2]string{"mail", "mail.priority1"}
)

// storedTopic is a topic, with what a check needs to know of its past.
type storedTopic struct {
	exists     bool
	settings   Settings
	hadRecords bool

	forJobs         bool             // a job queue has created it, or has made it delete
	hasHistory      bool             // a producer has written to it before that
	hasLaterRecords bool             // a producer has written to it since it was released
	jobs            [queueCount]bool // whose unfinished jobs it has
	operatorKeeps   bool             // an operator has set it to keep everything
	heldUnmarked    bool             // a sender has turned its retention off, and could not mark that
}

type world struct {
	levels   int
	defaults Settings // what a topic inherits

	topics   [2]storedTopic
	listed   [queueCount]bool
	hasGroup bool // a consumer group reads the topic of priority 0
}

func (w world) String() string {
	text := fmt.Sprintf("listed %v, consumer group %v", w.listed, w.hasGroup)
	for level, t := range w.topics {
		if t.exists {
			text += fmt.Sprintf("; %s %+v", topicNames[level], t)
		}
	}
	return text
}

func (w *world) queue(q int) Queue {
	kind := Jobs
	if q == audit {
		kind = Events
	}
	return Queue{Name: queueNames[q], Kind: kind, Topics: topicNames[:w.levels]}
}

func (w *world) brokers() Brokers { return Brokers{Vivarium: true} }

func (w *world) listsOtherThan(q int) bool {
	others := w.listed
	others[q] = false
	return others != [queueCount]bool{}
}

// users is the coordinator's response to a deletion.
func (w *world) users(q int) (users Users) {
	for level, t := range w.topics[:w.levels] {
		if w.listsOtherThan(q) {
			users.WithQueues = append(users.WithQueues, topicNames[level])
		}
		isForeign := t.exists && t.settings.Owned != On
		if isForeign || w.listsOtherThan(q) || (w.hasGroup && level == 0) {
			users.Used = append(users.Used, topicNames[level])
		} else {
			users.Unused = append(users.Unused, topicNames[level])
		}
	}
	return users
}

func (w *world) queues(q int, withOwnName bool) Queues {
	counted := w.listed
	counted[q] = counted[q] && withOwnName
	switch {
	case counted[mail] || counted[mailers]:
		return SomeJobQueue
	case counted[audit]:
		return OnlySubscribers
	}
	return NoQueue
}

func (w *world) create(level int, step Step) {
	if w.topics[level].exists {
		return
	}
	settings := w.defaults
	base := w.topics[0].settings
	if level > 0 && w.topics[0].exists { // brokers pass these on to a priority
		settings.KeepsUnfinished = base.KeepsUnfinished
		if base.DeleteFinished == On {
			settings.DeleteFinished = On
		}
	}
	settings = settings.with(step.Changes)
	forJobs := step.Op == CreateOwned || settings.DeleteFinished == On
	heldUnmarked := settings.keepsAll() && settings.Mark == unmarked
	w.topics[level] = storedTopic{exists: true, settings: settings, forJobs: forJobs, heldUnmarked: heldUnmarked}
}

func (w *world) alter(t *storedTopic, changes []Change) {
	before := t.settings
	t.settings = before.with(changes)
	for _, c := range changes {
		if c == (Change{Key: KeyRetention}) {
			t.settings.Retention = w.defaults.Retention
			t.operatorKeeps = t.operatorKeeps && before.DeleteFinished != On && before.Mark != awaitsWorker
		}
		if c == (Change{share.KeyDeleteFinished, "true"}) {
			t.forJobs = true
			t.hasLaterRecords = false
			t.operatorKeeps = false
			t.heldUnmarked = false
		}
	}
	if t.settings.keepsAll() && !before.keepsAll() && t.settings.Mark != awaitsWorker {
		t.heldUnmarked = true
	}
}

// meets is the brokers' check of a condition of queue q.
func (w *world) meets(c share.TopicCondition, t *storedTopic, q int) bool {
	hasOtherUser := c.OnlyUser != nil && w.listsOtherThan(q)
	return !hasOtherUser && (c.Seen == nil || *c.Seen == t.settings.stamp())
}

// call is what a client does.
type call uint8

const (
	send             call = iota
	sendWithoutRight      // to the group
	declare
	deleteQueue
	callCount
)

// stage is how far a call has come.
type stage uint8

const (
	unstarted stage = iota
	planning
	registering   // a declaration's heartbeat
	planningAgain // as the coordinator's agreement demands
	appending
	finished
	refused
)

// client is a call in progress. Its last fields are the state of its Plan.
type client struct {
	queue int
	call  call
	stage stage

	reliance Reliance

	topics     [2]topic
	listing    listing
	ownsEvents fact
	passed     Op
}

func (c *client) isOver() bool { return c.stage >= finished }

func (c *client) save(p *Plan) {
	copy(c.topics[:], p.topics)
	c.listing = p.listing
	c.ownsEvents = p.ownsEvents
	c.passed = p.passed
}

func (c *client) plan(w *world) *Plan {
	act := [callCount]act{sending, sending, declaring, deleting}[c.call]
	return &Plan{
		queue: w.queue(c.queue), brokers: w.brokers(), act: act,
		topics: c.topics[:w.levels], listing: c.listing, ownsEvents: c.ownsEvents, passed: c.passed,
	}
}

// step makes one request, and reports whether that has changed a topic.
func (c *client) step(w *world) (changes bool) {
	switch c.stage {
	case unstarted:
		c.begin(w)
		c.stage = planning
		return false
	case registering:
		w.listed[c.queue] = true
		c.stage = finished
		if p := c.plan(w); p.AwaitsListing() {
			p.Listed()
			c.save(p)
			c.stage = planningAgain
		} else if c.findsSettingsUndone(w) {
			c.begin(w)
			c.stage = planningAgain
		}
		return false
	case appending:
		c.append(w)
		c.stage = finished
		return false
	}

	p := c.plan(w)
	step := p.Next()
	switch step.Op {
	case Done:
		c.endPlan(p)
		return false
	case RefuseEvents, RefuseJobs:
		c.stage = refused
		return false
	}
	before := w.topics
	p.Report(step, c.take(w, step))
	c.save(p)
	return w.topics != before || step.Op == Alter
}

func (c *client) begin(w *world) {
	q := w.queue(c.queue)
	switch c.call {
	case send, sendWithoutRight:
		c.save(Send(q, w.brokers()))
	case deleteQueue:
		c.save(Delete(q, w.brokers(), w.users(c.queue)))
	case declare:
		p := Declare(q, w.brokers())
		if w.listed[c.queue] {
			p.Listed()
		}
		if q.Kind == Jobs && !w.topics[0].exists && !w.topics[1].exists { // all in one request
			for level := range w.levels {
				w.create(level, Step{Op: CreateOwned, Changes: p.InitialSettings(level)})
			}
			p.Created()
		}
		c.save(p)
	}
}

// findsSettingsUndone is what the coordinator's agreement says.
func (c *client) findsSettingsUndone(w *world) bool {
	for _, t := range w.topics[:w.levels] {
		keepsFinished := t.exists && t.settings.DeleteFinished != On
		if keepsFinished && (c.queue != audit || !t.settings.KeepsUnfinished) {
			return true
		}
	}
	return false
}

func (c *client) endPlan(p *Plan) {
	switch {
	case c.call == declare && c.stage == planning:
		c.stage = registering
	case c.call == declare || c.call == deleteQueue:
		c.stage = finished
	default:
		c.stage = appending
		if c.queue != audit {
			c.reliance = p.Reliance()
		}
	}
}

// append writes a message of each priority, if the leader finds the sender's precondition true. A job for which the
// sender relies on nothing is not tracked.
func (c *client) append(w *world) {
	topics := w.topics[:w.levels]
	keepAll := true
	for _, t := range topics {
		if !t.exists {
			return
		}
		keepAll = keepAll && t.settings.keepsAll()
	}
	isHeld := (c.reliance != OnNothing && w.listed[c.queue]) || (c.reliance == OnTopics && keepAll)
	if c.reliance != OnNothing && !isHeld {
		return
	}
	for i := range topics {
		topics[i].hadRecords = true
		topics[i].jobs[c.queue] = topics[i].jobs[c.queue] || isHeld
	}
}

func (c *client) take(w *world, step Step) Result {
	switch step.Op {
	case TopicsReady, PurgeDelayed, ReadRegistry:
		return Result{}
	case Register:
		if c.call == sendWithoutRight {
			return Result{Outcome: Denied}
		}
		w.listed[c.queue] = true
		return Result{}
	case DeleteGroup:
		w.listed[c.queue] = false
		return Result{}
	}

	_, level := share.SplitLevel(step.Topic)
	t := &w.topics[level]
	switch {
	case step.If != nil && t.exists && !w.meets(*step.If, t, c.queue):
		return Result{Outcome: Outdated}
	case step.Op == CreateOwned || step.Op == CreateShared:
		w.create(level, step)
	case step.Op == DeleteTopic:
		*t = storedTopic{}
	case step.Op == ReadQueues:
		return Result{Queues: w.queues(c.queue, step.WithOwnName)}
	case !t.exists:
		return Result{Outcome: Missing}
	case step.Op == Alter:
		w.alter(t, step.Changes)
	}
	return Result{Settings: t.settings, HadRecords: t.hadRecords}
}
