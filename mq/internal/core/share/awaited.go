package share

import (
	"iter"
	"net/url"
	"slices"
	"strings"
)

// A JobQueue on another's topic leaves that topic's retention alone, and sending does not declare it. If the topic's
// other queues alone decided what is finished, its jobs would be deleted before its first receiver has run (R38). So
// the topic lists such JobQueues, and keeps all records while one of them is undeclared.
//
// The first JobQueue that is declared ends that wait for all. Otherwise a name that a publisher uses only to send would
// fill a topic whose JobQueues finish every record.

// KeyAwaited is the topic configuration that lists the JobQueues for which the topic waits, or is NoneAwaited. The
// names are escaped as in a URL's path, and have commas between them.
const KeyAwaited = "queue.awaited"

// NoneAwaited says that a JobQueue has been declared. No escaped name has parentheses.
const NoneAwaited = "(none)"

// AwaitedEntry returns the value of KeyAwaited that lists one queue.
func AwaitedEntry(queue string) string { return url.PathEscape(queue) }

// Awaited iterates over the names in a value of KeyAwaited.
func Awaited(list string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for entry := range Sources(list) {
			if entry != NoneAwaited && !yield(awaitedName(entry)) {
				return
			}
		}
	}
}

func awaitedName(entry string) string {
	name, err := url.PathUnescape(entry)
	if err != nil { // an operator has written the name as it is
		return entry
	}
	return name
}

// IsAwaited reports whether a value of KeyAwaited lists a queue.
func IsAwaited(list, queue string) bool {
	return slices.Contains(slices.Collect(Awaited(list)), queue)
}

// JoinAwaited returns the sorted union of two values of KeyAwaited, or NoneAwaited if either is that. A list that would
// become too long stays as it is: the topic waits for the listed queues anyway.
func JoinAwaited(list, added string) string {
	entries := slices.Compact(slices.Sorted(Sources(list + "," + added)))
	if slices.Contains(entries, NoneAwaited) {
		return NoneAwaited
	}
	if joined := strings.Join(entries, ","); len(joined) <= SourcesBytesMax {
		return joined
	}
	return list
}

// WithoutAwaited returns a value of KeyAwaited without a queue.
func WithoutAwaited(list, queue string) string {
	isQueue := func(entry string) bool { return entry != NoneAwaited && awaitedName(entry) == queue }
	return strings.Join(slices.DeleteFunc(slices.Collect(Sources(list)), isQueue), ",")
}
