//go:build integration

package model_test

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// A step is written as a verb, perhaps a target, and any number of words: "send job:a/a,levels soon urgent".
type step struct {
	verb   verb
	target target
	words  []word
}

type verb string

// The target of these verbs is a queue.
const (
	send    verb = "send" // two messages, one with an odd number and one with an even number
	declare verb = "declare"
	listen  verb = "listen"  // start a receiver, and leave it running
	finish  verb = "finish"  // let the receiver's held handlers succeed
	stop    verb = "stop"    // end the receiver's context
	receive verb = "receive" // listen, and stop a few seconds later
	redrive verb = "redrive"
	resend  verb = "resend"  // RedriveLetters of the dead letter with the highest number
	drop    verb = "drop"    // DropLetters of that dead letter
	undelay verb = "undelay" // CancelDelayed of the delayed message with the highest number
	cancel  verb = "cancel"  // the last odd message that was written to the topic; with a key, CancelKey
	purge   verb = "purge"
	retry   verb = "retry" // RetryAllNow
	pause   verb = "pause"
	resume  verb = "resume"
	remove  verb = "delete"
)

// The target of these verbs is a topic, or for the last two a consumer group.
const (
	produce   verb = "produce" // like send, but with a Producer
	create    verb = "create"
	grow      verb = "grow"      // add a partition
	trim      verb = "trim"      // DeleteRecords of all records
	retention verb = "retention" // give the topic a short retention.ms of its own
	consume   verb = "consume"   // Consumer.Handle for two seconds
	retire    verb = "retire"    // DeleteGroups
)

// These verbs have no target.
const (
	wait    verb = "wait"    // until all that must be deleted is gone
	days    verb = "days"    // less than the brokers' retentions
	month   verb = "month"   // more than each of the brokers' retentions
	restart verb = "restart" // stop everything in order, and start the brokers again
	kill    verb = "kill"    // kill all processes at once, and start the brokers again
	bounce  verb = "bounce"  // kill one broker and start it again, while the clients keep running
	crash   verb = "crash"   // kill the second client process, and start it again without receivers
	look    verb = "look"    // read all topics, and count and list all queues
)

// A word modifies a step.
type word string

const (
	elsewhere word = "elsewhere" // the second client process makes the call

	// For send. produce and cancel take only the keys.
	soon   word = "soon" // a delay that a wait outlasts
	late   word = "late" // a delay that only a month outlasts
	urgent word = "urgent"
	mortal word = "ttl"
	again  word = "again" // the IDs, key and priority of the topic's last send
	key1   word = "key1"
	key2   word = "key2"
	key3   word = "key3"
	apart  word = "apart"  // the even message has a key of its own
	shared word = "shared" // the two IDs that all such sends have; again takes precedence
	named  word = "named"  // Replace; implies shared
	on     word = "on"     // Coalesce, and this word as the value
	off    word = "off"    // likewise
	commit word = "commit" // SendIn, in a transaction that commits
	abort  word = "abort"  // SendIn, in a transaction that is aborted
	// repeating is Repeat, and implies shared. Together with a delay it is refused.
	repeating word = "repeat"
	// The sender differs from its target, which describes the receivers.
	inOrder word = "inorder" // it has OrderByKey
	unique  word = "unique"  // it has a DuplicateWindow
	plain   word = "plain"   // it has neither

	// For listen and receive: what the handler does with an odd message. It accepts the even ones.
	reject word = "reject"
	fail   word = "fail" // once, with a backoff that only a month outlasts
	hold   word = "hold" // keep running until finish, or until the context ends

	wide    word = "wide"    // for create: three partitions
	forever word = "forever" // for retention
)

// A target is written as TOPIC, as GROUP/TOPIC, or as KIND:NAME/TOPIC for a queue, whose options follow after commas.
type target struct {
	kind        kind
	name, topic string
	levels      bool   // two priorities
	ordered     bool   // OrderByKey
	limited     bool   // a KeyConcurrency of 1
	paced       bool   // a KeyInterval
	once        bool   // a DuplicateWindow
	results     bool   // the receivers store results
	filter      filter // the option odd or even
}

type kind string

const (
	jobQueue   kind = "job"
	eventQueue kind = "event"
)

// A filter selects messages by their numbers.
type filter string

const (
	everything filter = ""
	onlyOdd    filter = "odd"
	onlyEven   filter = "even"
)

// parity returns the narrow filter that selects a number. It is also the subject of that message, and its header.
func parity(number int) filter {
	if number%2 == 1 {
		return onlyOdd
	}
	return onlyEven
}

func (f filter) selects(number int) bool { return f == everything || f == parity(number) }

const parityHeader, numberHeader = "parity", "number"

// config returns the configuration of a target that is a queue.
func (t target) config(p place) mq.QueueConfig {
	cfg := mq.EventQueue(t.name, t.topic)
	if t.kind == jobQueue {
		cfg = mq.JobQueue(t.name)
		cfg.Topic = t.topic
	}
	cfg.OrderByKey = t.ordered
	if t.limited {
		cfg.KeyConcurrency = 1
	}
	if t.paced {
		cfg.KeyInterval = keyInterval
	}
	if t.levels {
		cfg.Priorities = 2
	}
	if t.once {
		cfg.DuplicateWindow = p.duplicateWindow()
	}
	switch t.filter {
	case onlyOdd:
		cfg.Filter.Subjects = []string{string(onlyOdd)}
	case onlyEven:
		cfg.Filter.Headers = map[string]string{parityHeader: string(onlyEven)}
	}
	return cfg
}

// subscription returns a queue's name and topic. Each has one receiver at most.
func (t target) subscription() string { return t.name + "/" + t.topic }

func parseTarget(text string) target {
	text, rest, _ := strings.Cut(text, ",")
	options := strings.Split(rest, ",")
	t := target{
		levels:  slices.Contains(options, "levels"),
		ordered: slices.Contains(options, "ordered"),
		limited: slices.Contains(options, "limited"),
		paced:   slices.Contains(options, "paced"),
		once:    slices.Contains(options, "once"),
		results: slices.Contains(options, "results"),
	}
	for _, f := range []filter{onlyOdd, onlyEven} {
		if slices.Contains(options, string(f)) {
			t.filter = f
		}
	}

	if before, after, found := strings.Cut(text, ":"); found {
		t.kind, text = kind(before), after
	}
	if before, after, found := strings.Cut(text, "/"); found {
		t.name, text = before, after
	}
	t.topic = text
	return t
}

func (t target) String() string {
	text := t.topic
	if t.name != "" {
		text = t.subscription()
	}
	if t.kind != "" {
		text = string(t.kind) + ":" + text
	}
	if t.levels {
		text += ",levels"
	}
	if t.ordered {
		text += ",ordered"
	}
	if t.limited {
		text += ",limited"
	}
	if t.paced {
		text += ",paced"
	}
	if t.once {
		text += ",once"
	}
	if t.results {
		text += ",results"
	}
	if t.filter != everything {
		text += "," + string(t.filter)
	}
	return text
}

func (s step) has(w word) bool { return slices.Contains(s.words, w) }

// caller returns the target whose configuration the step's Queue value has.
func (s step) caller() target {
	t := s.target
	t.ordered = (t.ordered && !s.has(plain)) || s.has(inOrder)
	t.once = (t.once && !s.has(plain)) || s.has(unique)
	return t
}

func (s step) String() string {
	var text strings.Builder
	text.WriteString(string(s.verb) + " " + s.target.String())
	for _, w := range s.words {
		text.WriteString(" " + string(w))
	}
	return strings.TrimSpace(text.String())
}

// A sequence is written with semicolons between its steps.
type sequence []step

func parseSequence(text string) (steps sequence) {
	for part := range strings.SplitSeq(text, ";") {
		fields := strings.Fields(part)
		s := step{verb: verb(fields[0])}
		if len(fields) > 1 {
			s.target = parseTarget(fields[1])
			for _, field := range fields[2:] {
				s.words = append(s.words, word(field))
			}
		}
		steps = append(steps, s)
	}
	return steps
}

func (steps sequence) String() string {
	var parts []string
	for _, s := range steps {
		parts = append(parts, s.String())
	}
	return strings.Join(parts, "; ")
}
