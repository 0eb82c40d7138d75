package share

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Offsets alone do not show all records that thinning may remove (needs_offsets.go). This file finds the others:
//
//   - Among the records of a backlog lie the finished ones of other keys. Keys are compared by their hashes, as the
//     backlog does, so a collision keeps a record.
//   - A cancelled record that waits behind its key is listed as unfinished until its turn comes, but is never read.
//   - A dead letter is done when the queue in its header has marked it as redriven or dropped. A queue's marks also
//     cover the letters of other queues, and say nothing about those.

// RecordNeeds says more exactly than GroupNeeds.Unfinished which records a group needs.
type RecordNeeds struct {
	// Next is the first offset that the group has not read.
	Next int64 `json:"next"`
	// Listed has the offsets that are needed whatever their keys are, including all from Next on.
	Listed intervals.Set `json:"listed"`
	// Backlogs has, by the hash of a key, the offset from which all records of that key are needed too.
	Backlogs map[uint64]int64 `json:"backlogs,omitempty"`
}

// Finished returns the records of a partition that all groups have finished. It has at least those that Unfinished
// leaves out.
func (n *Needs) Finished(topic string, index int32, declared []string) batch.Selection {
	exact := Needs{Offsets: n.Offsets, Groups: slices.Clone(n.Groups)}
	backlogs := map[uint64]int64{}
	backlogsFrom := int64(Never)
	for i, g := range n.Groups {
		if g.Records == nil {
			continue
		}
		exact.Groups[i].Unfinished = g.Records.Listed
		for key, from := range g.Records.Backlogs {
			if other, known := backlogs[key]; !known || from < other {
				backlogs[key] = from
			}
			backlogsFrom = min(backlogsFrom, from)
		}
	}

	unlisted := exact.Unfinished(topic, index, declared).Complement()
	return batch.Selection{
		Offsets:    unlisted.Without(intervals.From(backlogsFrom)),
		Candidates: unlisted.Without(intervals.Of(0, backlogsFrom)),
		Selects: func(r *batch.Record) bool {
			from, hasBacklog := backlogs[KeyHash(r.Key)]
			return !hasBacklog || r.Offset < from
		},
	}
}

// LetterMarks has the offsets that a queue has marked in one partition of dead letters.
type LetterMarks struct {
	Queue   []byte        `json:"queue"`
	Offsets intervals.Set `json:"offsets"`
	// SavedIn is the leader epoch in which the offsets were read. They cover no letter of a later epoch (R36).
	SavedIn wire.OptionalEpoch `json:"savedIn,omitempty"`
}

// MarkedLetters returns the dead letters that their own queues have marked, among those that the topic's readers have
// finished.
func MarkedLetters(all []LetterMarks, finished batch.Selection) batch.Selection {
	byQueue := map[string]intervals.Set{}
	var marked intervals.Set
	for _, marks := range all {
		byQueue[string(marks.Queue)] = marks.Offsets
		marked = marked.Union(marks.Offsets)
	}
	return batch.Selection{
		Candidates: finished.Offsets.Union(finished.Candidates).Without(marked.Complement()),
		Selects: func(r *batch.Record) bool {
			queue := LetterQueue(r)
			return len(queue) > 0 && byQueue[string(queue)].Contains(r.Offset) && finished.Has(r)
		},
	}
}

// LetterQueue returns the name of the queue that a dead letter belongs to, or nil for another record. A message that
// has died twice may have two such headers, and the last one counts.
func LetterQueue(r *batch.Record) []byte { return r.Headers.Last(LetterGroup) }

// RepeatedID has the records of an id that has had a duplicate, with the shortened hashes of their keys.
type RepeatedID struct {
	Offsets intervals.Set
	Keys    []uint32
}

// neededByBacklogs returns the records without which a new leader would judge a record of some backlogs differently:
// take a duplicate for a new message or, with a fixed window, the reverse.
func (ids IDNeeds) neededByBacklogs(backlogs map[uint64]int64) (needed intervals.Set) {
	keys := map[uint32]bool{}
	for key := range backlogs {
		keys[uint32(key)] = true
	}
	var all []intervals.Interval
	for _, id := range ids.Repeated {
		if slices.ContainsFunc(id.Keys, func(key uint32) bool { return keys[key] }) {
			all = append(all, id.Offsets...)
		}
	}
	slices.SortFunc(all, func(a, b intervals.Interval) int { return cmp.Compare(a.From, b.From) })
	for _, in := range all {
		needed = needed.Append(in.From, in.End)
	}
	return needed
}
