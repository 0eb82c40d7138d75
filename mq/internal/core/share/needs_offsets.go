package share

import (
	"sort"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
)

// Thinning removes finished records from the middle of a log. A queue takes a missing record for a finished one, so a
// mistake here loses a message without a trace. This file computes the offsets that must stay.
//
//  1. Each Store reports the GroupNeeds of its groups. Stale reports are safe, since a finished record stays finished.
//  2. A finished record must also stay while a later message may repeat its id, because a new leader rebuilds the
//     duplicate window from the log. The partition's leader narrows these records down to each group's IDNeeds.
//  3. Needs.Unfinished and Needs.Remembered unite them.
//
// A message is a duplicate if an earlier one with its id was sent within the group's duplicate window, a span of time.
// Never, as the end of a range of offsets, means that the range has no end.

// GroupNeeds is what the stored state of a share group needs of one partition.
type GroupNeeds struct {
	Group []byte `json:"group"`
	// Unfinished includes all that the group has not read, and all from the start of a key's backlog on.
	Unfinished intervals.Set `json:"unfinished"`
	// Recall is the first offset whose message id still counts for the detection of duplicates.
	Recall int64 `json:"recall"`
	// JudgedBelow is an offset below which the group never decides again whether a record is a duplicate.
	JudgedBelow int64 `json:"judgedBelow"`
}

// GroupNeeds returns the needs of all groups that have a state in a partition, in any order.
func (s *Store) GroupNeeds(part Part) (all []GroupNeeds) {
	for group, parts := range s.groups {
		if stored := parts[part]; stored != nil && !stored.absent {
			all = append(all, stored.state.current().needs(group))
		}
	}
	return all
}

func (s *State) needs(group string) GroupNeeds {
	g := GroupNeeds{Group: []byte(group), Recall: s.Recall, JudgedBelow: s.Next}
	for _, r := range s.Runs {
		if r.HasBacklog { // the state does not tell which later records have this key
			g.JudgedBelow = r.First
			break
		}
		g.Unfinished = g.Unfinished.Append(r.First, r.Last+1)
	}
	g.Unfinished = g.Unfinished.Append(g.JudgedBelow, Never)
	return g
}

// Unfinished returns the offsets of a partition that some share group has not finished, or some consumer group has not
// passed. A declared queue without a state has finished nothing.
func (n *Needs) Unfinished(topic string, index int32, declared []string) intervals.Set {
	unfinished := intervals.From(n.Floor(topic, index, Never))
	hasState := map[string]bool{}
	for _, g := range n.Groups {
		hasState[string(g.Group)] = true
		unfinished = unfinished.Union(g.Unfinished)
	}

	for _, group := range declared {
		if !hasState[group] {
			return intervals.From(0)
		}
	}
	return unfinished
}

// Remembered returns the offsets that a new leader must read again for their ids. ids is by group. A group that
// is missing there keeps everything from its Recall on.
func (n *Needs) Remembered(ids map[string]IDNeeds) (remembered intervals.Set) {
	for _, g := range n.Groups {
		offsets := intervals.From(g.Recall)
		// IDNeeds speaks only for the records from Below on. It does not apply while a new leader could have to check
		// an earlier record for duplicates again.
		if known := ids[string(g.Group)]; known.Below <= g.JudgedBelow {
			unneeded := intervals.Of(0, known.Below).Without(known.Offsets)
			offsets = offsets.Without(unneeded)
		}
		remembered = remembered.Union(offsets)
	}
	return remembered
}

// Horizon bounds the send times in the rest of a log: every record with an id, from the offset End on, was sent at a
// time in Sent. An earlier record that is more than a window away from all those times can have no duplicate there.
type Horizon struct {
	End  int64
	Sent intervals.Set
}

// IDNeeds lists the records below the offset Below whose ids are still needed. A record from Below on can be a
// duplicate only of those at Offsets.
type IDNeeds struct {
	Below   int64
	Offsets intervals.Set
}

// IDNeeds returns the records whose ids still count beyond a horizon. It returns false if the group has not read that
// far.
func (p *Partition) IDNeeds(h Horizon) (IDNeeds, bool) {
	if p.idsReadTo < max(h.End, p.firstUnread) {
		return IDNeeds{}, false
	}
	window := p.settings.longestWindow()
	near := func(sent int64) bool { return h.Sent.Count(sent-window, sent+min(window, Never/2)) > 0 } // min avoids an overflow
	mayBeRepeated := func(e *dedupEntry) bool { return near(e.sent) || near(e.sentByPresentClock()) }

	// In a fixed window, a leader that reread a duplicate without its first copy would take it for the first. So the
	// copies that depend on each other stay for as long as any record with their id does.
	list := p.recentIDs.list
	keepsCopies := map[[16]byte]bool{}
	for i := range list {
		e := &list[i]
		// The id has a later duplicate, or an earlier record.
		hasCopies := e.lastDuplicate != 0 || e.previous >= 0
		if hasCopies && mayBeRepeated(e) {
			keepsCopies[e.id] = true
		}
	}

	needs := IDNeeds{Below: h.End}
	for i := range list {
		e := &list[i]
		if mayBeRepeated(e) || (e.lastDuplicate != 0 && keepsCopies[e.id]) {
			needs.Offsets = needs.Offsets.Append(e.offset, e.offset+1)
		}
	}
	return needs, true
}

// ForgetIDsBefore drops the ids before the first needed one, so that the start of the log can be deleted.
func (p *Partition) ForgetIDsBefore(needs IDNeeds) {
	if len(p.backlogs.byKey) > 0 { // the ids tell which records of the backlogs are duplicates
		return
	}
	first := needs.Below
	if len(needs.Offsets) > 0 {
		first = min(first, needs.Offsets[0].From)
	}

	list := p.recentIDs.list
	if n := sort.Search(len(list), func(i int) bool { return list[i].offset >= first }); n > 0 {
		p.recentIDs.drop(n)
		p.needsSave = true
	}
}
