//go:build integration

package model_test

import (
	"fmt"
	"slices"
	"time"
)

// The model says what the manual promises: the four rules in mq/docs/operations/retention.md, the rules of queues in
// mq/docs/reference/guarantees.md#queues, and the comments of Queue's methods. This file has its state.

// A certainty is a truth value for promises that leave the brokers a choice, such as "may be deleted". The builtins min
// and max serve as "and" and "or".
type certainty int

const (
	no certainty = iota
	perhaps
	surely
)

func certain(b bool) certainty {
	if b {
		return surely
	}
	return no
}

func not(c certainty) certainty { return surely - c }

// atMostPerhaps turns surely into perhaps.
func atMostPerhaps(c certainty) certainty { return min(c, perhaps) }

type record struct {
	message
	recordID   recordID
	topic      string
	sent       time.Time
	sentIn     int       // the index of the step
	arrives    time.Time // when it reaches its topic
	wasDelayed bool
	overslept  bool      // its delay has ended during an outage
	nextTick   time.Time // of a schedule

	// exists falls to perhaps as soon as no rule keeps the record, and rises again when a look finds it.
	exists      certainty
	doomedSince time.Time // since when a rule demands its deletion
	endedSince  time.Time // since when it is a job that all readers have finished

	onlyFor        string   // a redriven copy is only for this queue, and no consumer group gets it
	aborted        bool     // its transaction was aborted, so it only takes space in its log
	mayBeRefused   bool     // the call that has sent it has failed
	trimmed        bool     // the step trim has deleted it
	hiddenFrom     []string // the queues that have ended it during its delay
	hiddenByDelete bool     // one of them did so by Delete
}

func (r *record) isFor(queue string) bool {
	return !r.aborted && (r.onlyFor == "" || r.onlyFor == queue) && !slices.Contains(r.hiddenFrom, queue)
}

// A topic includes the topic of its priority 1.
type topic struct {
	records   []*record     // in the order of their arrival; deleted ones stay listed
	retention time.Duration // its own, or 0; negative for no limit
	wide      bool          // it has several partitions
	resized   bool          // a key may have changed its partition

	createdByQueue bool
	logs           [2]log // by priority
}

// A log has what queues have made of the topic of one priority.
type log struct {
	exists     bool
	used       certainty // it has had a record
	forJobs    bool      // a JobQueue has created it
	lifted     bool      // a JobQueue has turned the brokers' retention off
	deletes    bool      // it deletes finished records (rule 2)
	awaits     bool      // the JobQueue of its name has created it, and has only sent
	releasedBy string    // it was a topic of jobs until this queue was deleted
}

// A queue is a name. The model has one for every name that was used, also if it is not declared.
type queue struct {
	name               string
	subscriptions      map[string]*subscription // by the topics on which it is declared
	ordered, once      bool                     // what its receivers ask for
	limited            bool                     // a receiver has had a KeyConcurrency or a KeyInterval
	paused             bool
	mayHaveEmptyLetter bool      // a message may have been deleted before its dead letter was written
	mayHaveLost        bool      // Info.Dropped may be above 0
	ghostsUntil        time.Time // a killed receiver may count as a member until then

	progress       map[*record]*progress
	letters        []*letter
	lettersCleared time.Time // when a dead letter was last redriven or dropped
}

// A subscription is a queue on one topic.
type subscription struct {
	since       time.Time
	placeholder bool // a sender, Purge or Cancel has declared it, without a filter
	onlySenders bool // only senders have
	// hasJobQueue and hasSubscriber say which kinds of queue have declared it.
	hasJobQueue, hasSubscriber bool
	// wants says whether the queue keeps the odd messages and the even ones. unattended is for how long receivers have
	// run whose filters leave those messages out.
	wants      map[filter]certainty
	unattended map[filter]time.Duration
	// abandoned says that no receiver has run since one was killed. The leader may reserve messages for the dead one,
	// and does so only from its next use of the queue on.
	abandoned bool
	// hasPriority says whether the messages of priority 1 expire without a receiver.
	hasPriority bool
	receiver    *step // the step that has started the running receiver, or nil
}

// progress is the state of one record in one queue.
type progress struct {
	open         certainty // the queue has neither finished nor skipped the record
	wasWanted    bool      // a filter has selected it, so the queue may have read it
	wasTried     bool
	running      bool
	startedAt    time.Time // of its last delivery
	startedUnder int32     // the leader at that start, or noLeader once another one has delivered a record of the key
	startedIn    int       // the index of that delivery's step
	deliveries   int
	succeeded    bool
	overtaken    bool // it may have become a dead letter for a newer version
	retryAt      time.Time
	crashes      int       // how often it may have been in flight during a kill
	remembered   bool      // its ID counts for the duplicate window
	neededLate   bool      // its ID was still needed after the window
	stuckUntil   time.Time // the last time at which its handler or its key could put off its expiry
	skipped      bool      // no filter has selected it, and a receiver has passed it
	wasUnwanted  bool      // it has arrived before a filter selected it
	unwantedJob  bool      // no filter may have selected it, and so it is unfinished or a dead letter
	orphaned     bool      // it has expired while its subscription was abandoned
	letter       *letter
}

type letter struct {
	record *record
	exists certainty
}

type group struct {
	topic      string
	read       map[*record]bool
	left       time.Time
	isAway     bool      // it has kept its offsets, and surely holds no records
	graceSince time.Time // the start of a broker that has found its offsets expired
}

// A queueValue names a Queue value of one of the two processes.
type queueValue struct {
	target    target
	elsewhere bool
}

type model struct {
	place
	ignored exception // the exception that the model does without, or ""

	step       int
	now        time.Time
	upSince    time.Time
	lastOutage time.Time
	lastIdle   time.Time
	// ordersByKey says that some call or receiver has had OrderByKey.
	ordersByKey bool

	topics   map[string]*topic
	queues   map[string]*queue
	groups   map[string]*group
	consumed map[string]bool // the consumer groups that have ever run, and were not deleted
	prepared map[queueValue]preparation
	results  map[string][]*record // by queue name, the records that have stored a result; Delete keeps those
	wasWide  map[string]bool      // the names of deleted topics, and whether one of them had several partitions

	disagreement *disagreement
	gaveUp       bool   // the model cannot tell what has happened, and checks no further
	gaveUpOn     string // what it cannot tell
}

// A disagreement's kind stays the same while its sequence is shrunk.
type disagreement struct {
	step         int
	kind, detail string
}

func (d *disagreement) String() string {
	return fmt.Sprintf("step %d: %s: %s", d.step, d.kind, d.detail)
}

// check replays a run, and returns its first disagreement with the model, or nil.
func check(p place, events []*event) *disagreement { return replay(p, events, "").disagreement }

// replay returns the model after a run, or at the step where it has disagreed or given up.
func replay(p place, events []*event, ignored exception) *model {
	m := &model{
		place: p, ignored: ignored, topics: map[string]*topic{}, queues: map[string]*queue{}, groups: map[string]*group{},
		consumed: map[string]bool{}, prepared: map[queueValue]preparation{}, wasWide: map[string]bool{},
		results: map[string][]*record{},
	}
	for _, e := range events {
		m.advanceTo(e)
		m.applyRules()
		e.fact.replay(m)
		m.applyRules()
		if m.disagreement != nil || m.gaveUp {
			break
		}
	}
	return m
}

func (m *model) disagree(kind, format string, args ...any) {
	if m.disagreement == nil && !m.gaveUp {
		m.disagreement = &disagreement{step: m.step, kind: kind, detail: fmt.Sprintf(format, args...)}
	}
}

// giveUp ends the checks, because the model cannot tell something.
func (m *model) giveUp(unknown string) {
	if !m.gaveUp {
		m.gaveUp = true
		m.gaveUpOn = unknown
	}
}

// excepts reports whether the model makes an exception.
func (m *model) excepts(e exception) bool { return e != m.ignored }

func (m *model) advanceTo(e *event) {
	for _, t := range m.topics {
		m.addTicks(t, e)
		for _, r := range t.records {
			if !m.hasArrived(r) && r.arrives.Before(e.upSince) {
				r.arrives = e.upSince
				r.overslept = true
			}
		}
		t.sortRecords()
	}

	m.step = e.step
	if e.upSince.After(m.upSince) {
		m.upSince = e.upSince
	}
	if e.at.After(m.now) { // a delivery may be earlier than the end of the call that has caused it
		m.runGracePeriods(e.at.Sub(m.now))
		m.now = e.at
	}
}

// applyRules does what the brokers do without a call.
func (m *model) applyRules() {
	m.expireOffsets()
	for _, t := range m.topics {
		for _, r := range only(t.records, m.hasArrived) {
			used := surely
			if r.mayBeRefused {
				used = perhaps
			}
			t.logs[r.level].used = max(t.logs[r.level].used, used)
		}
	}
	for _, q := range m.queues {
		for name, s := range q.subscriptions {
			if s.receiver != nil { // it follows changes of its topics
				m.setUp(s.receiver.target, asReceiver)
			}
			for _, r := range m.arrived(name) {
				m.applyFilters(q, r)
				m.applyTTL(q, r)
				m.applyVersions(q, r)
				m.applyCoalescing(q, r)
				m.applyResults(q, r)
			}
		}
	}
	for name, t := range m.topics {
		m.applyRetention(name, t)
	}
}

func (m *model) queue(name string) *queue {
	if m.queues[name] == nil {
		m.queues[name] = &queue{name: name, subscriptions: map[string]*subscription{}, progress: map[*record]*progress{}}
	}
	return m.queues[name]
}

func (q *queue) progressOf(r *record) *progress {
	if q.progress[r] == nil {
		q.progress[r] = &progress{open: surely}
	}
	return q.progress[r]
}

func (q *queue) hasReceiver() bool {
	for _, s := range q.subscriptions {
		if s.receiver != nil {
			return true
		}
	}
	return false
}

func (t *topic) add(r *record) {
	t.records = append(t.records, r)
	t.sortRecords()
}

func (t *topic) sortRecords() {
	slices.SortStableFunc(t.records, func(a, b *record) int { return a.arrives.Compare(b.arrives) })
}

func (m *model) hasArrived(r *record) bool { return !r.arrives.After(m.now) }

// records returns a topic's records that may exist, with the delayed ones.
func (m *model) records(topic string) []*record {
	if m.topics[topic] == nil {
		return nil
	}
	return only(m.topics[topic].records, func(r *record) bool { return r.exists != no })
}

// arrived returns the records that may be in a topic's logs.
func (m *model) arrived(topic string) []*record { return only(m.records(topic), m.hasArrived) }

func only[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}

// A tally is the range in which a count must lie.
type tally struct{ least, most int }

func (t *tally) add(c certainty) {
	if c == surely {
		t.least++
	}
	if c != no {
		t.most++
	}
}

func (m *model) checkCount(what string, count int, want tally) {
	if count < want.least {
		m.disagree(what+" is too low", "%d, want %d to %d", count, want.least, want.most)
	}
	if count > want.most {
		m.disagree(what+" is too high", "%d, want %d to %d", count, want.least, want.most)
	}
}

// An expectation says how often a list may have each of its items.
type expectation[T comparable] map[T]tally

func (e expectation[T]) add(item T, c certainty) {
	t := e[item]
	t.add(c)
	e[item] = t
}

func (e expectation[T]) check(m *model, what string, list []T) {
	counts := map[T]int{}
	for _, item := range list {
		counts[item]++
	}
	for item, want := range e {
		if counts[item] < want.least {
			m.disagree(what+" lacks a record", "%v is not in %v", item, list)
		}
	}
	for _, item := range list {
		if counts[item] > e[item].most {
			m.disagree(what+" has a record too many", "%v in %v", item, list)
		}
	}
}
