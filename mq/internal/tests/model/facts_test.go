//go:build integration

package model_test

import (
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// An event is a fact with its circumstances. A run's events are all that the model learns of it.
type event struct {
	fact     fact
	step     int       // its index in the sequence
	at       time.Time // for a call, when it returned
	upSince  time.Time // when a broker last started
	warnings []string  // logged since the last event; only for the reader of a failure
}

// A fact is something that the world has done or seen. replay checks it against the model, and updates the model.
type fact interface{ replay(m *model) }

// A recordID tells records apart. Each message has a number of its own, which a redriven copy repeats.
type recordID struct {
	number     int
	redrivenIn int // the index of the step that has written the copy; 0 for the original
}

func (id recordID) String() string {
	if id.redrivenIn == 0 {
		return fmt.Sprint(id.number)
	}
	return fmt.Sprintf("%d (redriven in step %d)", id.number, id.redrivenIn)
}

// A message is what a step has sent or produced.
type message struct {
	number int
	id     string // Message.ID
	key    string
	level  int // the priority
	delay  time.Duration
	mortal bool // it has a TTL
	named  bool // it has Replace
	// repeats says that it has Repeat, and isTick that such a message has caused it.
	repeats, isTick bool
	// job is the value of a message with Coalesce, and otherwise "".
	job string
	// orderedFor and onceFor name the queue of a sender with OrderByKey or a DuplicateWindow, or are "".
	orderedFor, onceFor string
}

// tickNumber returns the number of a schedule's tick. It has the schedule's parity, and is above that of any message
// that a step sends. The zero time gives the number itself.
func tickNumber(schedule int, tick time.Time) int {
	if tick.IsZero() {
		return schedule
	}
	return schedule + 1000*int(tick.Sub(bubbleStart)/time.Minute)
}

func minuteOfTick(number int) int { return number / 1000 }

// bubbleStart is the time at which a world begins.
var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func (m message) String() string { return fmt.Sprintf("%d (ID %s)", m.number, m.id) }

// A call is a step that has made a public call, and the result. It precedes the deliveries that it causes.
type call struct {
	step
	began     time.Time
	refused   bool   // the call has failed with an error that its comment names
	invalid   bool   // that error is ErrInvalidRequest
	failure   string // any other error
	malformed bool   // the error is ErrInvalidRecord

	messages []message  // of send and produce
	id       string     // of cancel
	key      string     // of cancel, in place of the id
	left     []int      // what FindKey has yielded after CancelKey
	letters  []int      // the queue's dead letters before redrive, resend or drop
	chosen   int        // the message of resend, drop or undelay; 0 if there was none
	count    int        // the number that the call has returned
	kept     []string   // the topics that delete has returned
	consumed []recordID // of consume
}

// A delivery is one run of a handler.
type delivery struct {
	queue   target
	record  recordID
	at      time.Time // the model's time may be later, at the end of a call that was running
	leader  int32     // of the record's partition, which also changes without a step, by a preferred election
	verdict word      // reject, fail or hold; empty if the handler has succeeded
	retryAt time.Time // of fail
}

// idle says that the receivers have had the time to get all that is due.
type idle struct {
	held map[string][]recordID // the running handlers, by subscription
}

// An outage is a step of restart, kill, bounce or crash. The steps days and month restart brokers that have a disk.
type outage struct {
	verb verb
}

// clusterSeen has the topics and groups that a look has found.
type clusterSeen struct {
	records map[string][]recordID // by topic
	groups  []string
}

// queueSeen is what a look has found of one queue.
type queueSeen struct {
	queue      target
	info       mq.QueueInfo
	letters    []int
	unfinished []int // of Waiting, Running, Retrying and Delayed
	withKey    []int // of FindKey for key1
	failure    string
}

// recordSeen is what a look has got from results.Store.Get.
type recordSeen struct {
	queue   target
	id      string
	state   mq.MessageState // "" for mq.ErrNoMessage
	result  int             // the number of the message that has stored it
	failure string
}

// describe returns a fact as a line for the reader of a failure, or "".
func describe(f fact) string {
	switch f := f.(type) {
	case *call:
		if f.failure != "" || f.refused {
			return fmt.Sprintf("%s: refused %v %s", f.verb, f.refused, f.failure)
		}
		return fmt.Sprintf("%s: count %d, messages %v, letters %v, kept %v, consumed %v", f.verb, f.count, f.messages, f.letters, f.kept, f.consumed)
	case *delivery:
		return fmt.Sprintf("%s gets %s %s", f.queue, f.record, f.verdict)
	case *clusterSeen:
		return fmt.Sprintf("topics %v, groups %v", f.records, f.groups)
	case *recordSeen:
		return fmt.Sprintf("%s: ID %s is %q, result %d %s", f.queue, f.id, f.state, f.result, f.failure)
	case *queueSeen:
		i := f.info
		return fmt.Sprintf("%s: ready %d, locked %d, retrying %d, blocked %d, delayed %d, schedules %d, dropped %d, unfinished %v, letters %v %s",
			f.queue, i.Ready, i.Locked, i.Retrying, i.Blocked, i.Delayed, i.Schedules, i.Dropped, f.unfinished, f.letters, f.failure)
	}
	return ""
}
