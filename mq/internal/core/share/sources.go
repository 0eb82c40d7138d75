package share

import (
	"iter"
	"slices"
	"strings"
)

// A source of a dead-letter topic is a topic whose records end up there. Dead letters must not let a client get around
// ACLs, so configurations list the sources, with commas between them. This file reads and joins such lists.

// KeyLetterSources is the configuration of a topic that lists the topics whose records it holds as dead letters.
// Brokers add a source before they write its first letter. Reading the topic requires Read on every source.
const KeyLetterSources = "queue.dead.letter.sources"

// KeyLettersFrom is the configuration of a group that lists the topics which its members may consume without Write on
// the group's dead-letter topic. If it is empty, those are the topics in which the group already has a state.
const KeyLettersFrom = "queue.dead.letters.from"

const (
	// AllSources replaces a list that has become too long. It stands for every topic.
	AllSources = "*"
	// SourcesBytesMax keeps the list within the strings of every version of DescribeConfigs.
	SourcesBytesMax = 30_000
)

// Sources iterates over the names in a value of KeyLetterSources or KeyLettersFrom.
func Sources(list string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for list != "" {
			var name string
			name, list, _ = strings.Cut(list, ",")
			name = strings.TrimSpace(name)
			if name != "" && !yield(name) {
				return
			}
		}
	}
}

// HasSource reports whether such a list covers a topic.
func HasSource(list, topic string) bool {
	for source := range Sources(list) {
		if source == topic || source == AllSources {
			return true
		}
	}
	return false
}

// JoinSources returns the union of values of KeyLetterSources, sorted.
func JoinSources(lists ...string) string {
	names := slices.Compact(slices.Sorted(Sources(strings.Join(lists, ","))))
	if joined := strings.Join(names, ","); len(joined) <= SourcesBytesMax && !slices.Contains(names, AllSources) {
		return joined
	}
	return AllSources
}
