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
	// Levels is 0 if the sender has seen the declaration. Otherwise it is enough that the topics of that many
	// priorities keep all their records.
	Levels int
}

// PreconditionSeparator stands between the preconditions of one batch.
const PreconditionSeparator = ","

// String returns the precondition as it travels: Levels, Topic and the escaped Queue, with slashes between them.
func (c Precondition) String() string {
	return strconv.Itoa(c.Levels) + "/" + c.Topic + "/" + url.PathEscape(c.Queue)
}

// ParsePrecondition is the inverse of Precondition.String.
func ParsePrecondition(text string) (Precondition, error) {
	number, names, _ := strings.Cut(text, "/")
	topic, escaped, _ := strings.Cut(names, "/")
	levels, levelsErr := strconv.Atoi(number)
	queue, queueErr := url.PathUnescape(escaped)
	hasLevels := levelsErr == nil && levels >= 0 && levels <= PrioritiesMax
	if !hasLevels || queueErr != nil || topic == "" || queue == "" {
		return Precondition{}, fmt.Errorf("a sender's precondition is %.100q, want LEVELS/TOPIC/QUEUE", text)
	}
	return Precondition{Queue: queue, Topic: topic, Levels: levels}, nil
}

// KeepsAll reports whether a topic's own settings keep every job for a queue that is not declared yet.
func KeepsAll(value func(key string) string) bool {
	deletesFinished := strings.EqualFold(strings.TrimSpace(value(KeyDeleteFinished)), "true")
	return !deletesFinished && strings.TrimSpace(value("retention.ms")) == "-1"
}
