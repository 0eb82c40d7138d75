package transfer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// Some data cannot be copied, for example a setting that the target cluster does not know. This file counts such data
// for the report at the end of a copy.

// Kind is a kind of data that a copy may leave behind.
type Kind string

// The kinds, as --accept names them.
const (
	Delayed  Kind = "delayed"
	Groups   Kind = "groups"
	Queues   Kind = "queues"
	Records  Kind = "records"
	Security Kind = "security"
	Settings Kind = "settings"
	Waiting  Kind = "waiting"
)

// Kinds lists every Kind.
var Kinds = []Kind{Delayed, Groups, Queues, Records, Security, Settings, Waiting}

// Left is data of the source that the target lacks.
type Left struct {
	Kind Kind
	// What names the data, and Why says why it was left behind.
	What, Why string
	// Count is the number of messages or settings; 0 if it cannot be known.
	Count int64
}

// unknownCount is the count of data that is left behind in an amount that cannot be known.
const unknownCount = 0

// String returns a line for people.
func (l Left) String() string {
	count := "unknown"
	if l.Count > 0 {
		count = fmt.Sprint(l.Count)
	}
	return fmt.Sprintf("left behind (%s, count %s): %s: %s", l.Kind, count, l.What, l.Why)
}

// leftBehindCounts counts what is left behind. Its keys have no Count.
type leftBehindCounts map[Left]int64

func (l leftBehindCounts) add(kind Kind, count int64, what, why string) {
	l[Left{Kind: kind, What: what, Why: why}] += count
}

// resetKind drops a kind, which is about to be counted anew.
func (l leftBehindCounts) resetKind(kind Kind) {
	maps.DeleteFunc(l, func(key Left, _ int64) bool { return key.Kind == kind })
}

func (l leftBehindCounts) list() (all []Left) {
	for key, count := range l {
		key.Count = count
		all = append(all, key)
	}
	slices.SortFunc(all, func(a, b Left) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.What, b.What), cmp.Compare(a.Why, b.Why))
	})
	return all
}
