package share

import (
	"iter"
	"strings"
)

// A subscribing JobQueue gives its topics their settings at its first send. If the queue is deleted, they lose those
// settings, and a sender that keeps running does not notice. So each of its Produce requests says which settings the
// jobs need, and the broker restores them before it appends (R38).

// Senders is a list of Sender, with commas between them. The topic of priority 0 comes with the queue's AwaitedEntry,
// as in "mail/mailers,mail.priority1".
type Senders string

// Sender says that a topic needs KeyKeepUnfinished for the jobs of a queue.
type Sender struct {
	Topic string
	Queue string // for KeyAwaited; empty unless the topic is that of priority 0
}

// SendersOf returns the list for one queue. topics are by priority.
func SendersOf(queue string, topics []string) Senders {
	entries := []string{topics[0] + "/" + AwaitedEntry(queue)}
	return Senders(strings.Join(append(entries, topics[1:]...), ","))
}

// JoinSenders returns the concatenation of several lists.
func JoinSenders(lists []Senders) Senders {
	var joined strings.Builder
	for i, list := range lists {
		if i > 0 {
			joined.WriteString(",")
		}
		joined.WriteString(string(list))
	}
	return Senders(joined.String())
}

// All iterates over the list.
func (s Senders) All() iter.Seq[Sender] {
	return func(yield func(Sender) bool) {
		for entry := range Sources(string(s)) {
			topic, queue, _ := strings.Cut(entry, "/")
			if !yield(Sender{Topic: topic, Queue: awaitedName(queue)}) {
				return
			}
		}
	}
}

// MissingSettings returns the changes that the topic's configuration needs, or nil.
func (s Sender) MissingSettings(config map[string]string) map[string]*string {
	if DeletesFinished(config) {
		return nil
	}
	list := config[KeyAwaited]
	if s.Queue != "" && !IsAwaited(list, s.Queue) {
		entry := AwaitedEntry(s.Queue)
		if fits := len(list)+len(",")+len(entry) <= SourcesBytesMax; fits {
			return map[string]*string{KeyKeepUnfinished: new("true"), KeyAwaited: &entry}
		}
	}
	if !KeepsUnfinished(config) {
		return map[string]*string{KeyKeepUnfinished: new("true")}
	}
	return nil
}
