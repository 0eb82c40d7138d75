package share

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// A sender declares its queue once, and another client may delete the queue later. So each batch of messages carries
// the preconditions of their senders, and the leader refuses the batch unless all of them hold (R44).

// Precondition is what a sender relies on: that its queue is declared on Topic.
type Precondition struct {
	Queue, Topic string
	// Jobs says that the queue must hold the records, which the declaration of an event queue's sender does not do.
	Jobs bool
	// Levels is 0 if the sender has seen the declaration. Otherwise it is enough that the topics of that many
	// priorities keep all their records.
	Levels int
}

// PreconditionSeparator stands between the preconditions of one batch.
const PreconditionSeparator = ","

// eventsMark replaces the Levels of a precondition without Jobs.
const eventsMark = "e"

// String returns the precondition as it travels: Levels, Topic and the escaped Queue, with slashes between them.
func (p Precondition) String() string {
	levels := eventsMark
	if p.Jobs {
		levels = strconv.Itoa(p.Levels)
	}
	return levels + "/" + p.Topic + "/" + url.PathEscape(p.Queue)
}

// ParsePrecondition is the inverse of Precondition.String.
func ParsePrecondition(text string) (Precondition, error) {
	levels, names, _ := strings.Cut(text, "/")
	topic, escaped, _ := strings.Cut(names, "/")
	queue, err := url.PathUnescape(escaped)
	p := Precondition{Queue: queue, Topic: topic, Jobs: levels != eventsMark}
	if err == nil && p.Jobs {
		p.Levels, err = strconv.Atoi(levels)
	}
	if err != nil || p.Levels < 0 || p.Levels > PrioritiesMax || topic == "" || queue == "" {
		return Precondition{}, fmt.Errorf("a sender's precondition is %.100q, want LEVELS/TOPIC/QUEUE", text)
	}
	return p, nil
}

// KeepsAll reports whether a topic's own settings keep every job for a queue that is not declared yet.
func KeepsAll(value func(key string) string) bool {
	deletesFinished := strings.EqualFold(strings.TrimSpace(value(KeyDeleteFinished)), "true")
	return !deletesFinished && strings.TrimSpace(value("retention.ms")) == "-1"
}
