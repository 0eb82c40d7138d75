package share

import "strings"

// Table.Process reads its input in a consumer group, and writes dead letters with the same headers as a queue. Before
// its first dead letter it sets KeyDeadLetters and KeyLettersFrom on that group. The brokers then list the group as a
// queue without messages of its own, so that whatever counts, lists and redrives dead letters covers these too.

// ProcessSuffix, after a table's topic, names the consumer group of Table.Process.
const ProcessSuffix = ".process"

// KeyConsumerLetters is the configuration of any other consumer group that lists its dead-letter topics. Only the
// metrics read it, so the group does not become a queue, and its topics are kept as before.
const KeyConsumerLetters = "queue.consumer.dead.letters"

// OnlyLettersText explains why an operation on a queue is refused for such a group.
const OnlyLettersText = "the name is that of the consumer group of Table.Process, which is not a queue; " +
	"only its dead letters can be redriven or dropped, and its timers cancelled with CancelDelayed"

// ProcessInput returns the input topic if a group is that of Table.Process and has dead letters, and otherwise nothing.
// value returns a key of the group's own configuration.
func ProcessInput(group string, value func(key string) string) string {
	if !strings.HasSuffix(group, ProcessSuffix) {
		return ""
	}
	if isQueue := value(KeyReset) != "" || value(KeyTopics) != ""; isQueue {
		return ""
	}
	return value(KeyLettersFrom)
}
