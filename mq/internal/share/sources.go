package share

import (
	"iter"
	"slices"
	"strings"
)

// KeyLetterSources is the configuration of a topic that lists the topics whose records it holds as dead letters.
// Brokers add a source before they write its first letter. Reading the topic requires Read on every source.
const KeyLetterSources = "queue.dead.letter.sources"

const (
	// AllSources replaces a list that has become too long. It stands for every topic.
	AllSources = "*"
	// sourcesBytesMax keeps the list within the strings of every version of DescribeConfigs.
	sourcesBytesMax = 30_000
)

// Sources iterates over the names in a value of KeyLetterSources.
func Sources(list string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for list != "" {
			var name string
			name, list, _ = strings.Cut(list, ",")
			if name = strings.TrimSpace(name); name != "" && !yield(name) {
				return
			}
		}
	}
}

// JoinSources returns the union of values of KeyLetterSources, sorted.
func JoinSources(lists ...string) string {
	names := slices.Compact(slices.Sorted(Sources(strings.Join(lists, ","))))
	if joined := strings.Join(names, ","); len(joined) <= sourcesBytesMax && !slices.Contains(names, AllSources) {
		return joined
	}
	return AllSources
}
