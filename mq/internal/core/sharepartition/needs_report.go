package sharepartition

import (
	"sort"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// EachNeed calls keep with the first offset that each selected group needs of each partition, in any order. It skips
// absent states, which have no snapshot or are being deleted.
func (s *Store) EachNeed(selected func(group string, part share.Part) bool, keep func(group string, part share.Part, offset int64)) {
	for group, parts := range s.groups {
		for part, stored := range parts {
			if !stored.absent && selected(group, part) {
				keep(group, part, stored.state.current().FirstNeeded())
			}
		}
	}
}

// GroupNeeds returns the needs of all groups that have a state in a partition, in any order.
func (s *Store) GroupNeeds(part share.Part, withRecords bool) (all []share.GroupNeeds) {
	for group, parts := range s.groups {
		if stored := parts[part]; stored != nil && !stored.absent {
			g := groupNeedsOf(stored.state.current(), group)
			g.SavedIn = stored.savedIn()
			if withRecords {
				g.Records = recordNeeds(stored.state.current())
			}
			all = append(all, g)
		}
	}
	return all
}

// groupNeedsOf derives a group's needs from its saved progress, in which every record below Next is finished except
// those in Runs. The exception is a backlog: in a group that keeps order, the later records of a key wait behind its
// unfinished one, and Runs does not list them. So from the first run with a backlog on, all records count as
// unfinished.
func groupNeedsOf(s *share.State, group string) share.GroupNeeds {
	g := share.GroupNeeds{Group: []byte(group), Recall: s.Recall, JudgedBelow: s.Next}
	for _, r := range s.Runs {
		if r.HasBacklog { // the state does not tell which later records have this key
			g.JudgedBelow = r.First
			break
		}
		g.Unfinished = g.Unfinished.Append(r.First, r.Last+1)
	}
	g.Unfinished = g.Unfinished.Append(g.JudgedBelow, share.Never)
	return g
}

// Horizon bounds the send times in the rest of a log: every record with an id, from the offset End on, was sent at a
// time in Sent. An earlier record that is more than a window away from all those times can have no duplicate there.
type Horizon struct {
	End  int64
	Sent intervals.Set
	// UndelayedFrom is the earliest send time of those records that have had no delay. 0 promises nothing.
	UndelayedFrom int64
	// Unrepeatable is the result of an IDSearch. It counts only if it holds from End or earlier.
	Unrepeatable Unrepeatable
}

// IDNeeds returns the records whose ids still count beyond a horizon. It returns false if some ids are not in memory:
// the group has not read up to the horizon, or a new leader is still reading the earlier ids again.
func (p *Partition) IDNeeds(h Horizon) (share.IDNeeds, bool) {
	if p.idsReadTo < max(h.End, p.firstUnread) {
		return share.IDNeeds{}, false
	}
	window := p.longestWindow()
	undelayed := h.Sent.Without(intervals.Of(0, h.UndelayedFrom))
	mayBeRepeated := func(e *dedupEntry) bool {
		if h.Unrepeatable.From <= h.End && h.Unrepeatable.Offsets.Contains(e.offset) {
			return false
		}
		if e.isRedriven {
			return e.isNear(undelayed, window)
		}
		return e.isNear(h.Sent, window)
	}

	// Some older records are needed too. A window counts from the first copy, and duplicates do not extend it.
	// Say that it is 10 minutes, and an id is sent at 12:00, 12:08 and 12:12: only the second is a duplicate. If the
	// first record were removed, a new leader would count from 12:08, and drop the third. So a first copy and its
	// duplicates (sharesWindow) stay while any record with their id may be repeated. This loop finds those ids.
	list := p.recentIDs.list
	idIsNeeded := map[[16]byte]bool{}
	for i := range list {
		e := &list[i]
		hasEarlierCopy := e.previous >= 0
		if (hasEarlierCopy || e.sharesWindow()) && mayBeRepeated(e) {
			idIsNeeded[e.id] = true
		}
	}

	// Keep each record that may be repeated (12:12), and the first copies and duplicates of those ids (12:00, 12:08).
	needs := share.IDNeeds{Below: h.End, From: p.recentIDs.oldest(h.End), Repeated: p.recentIDs.repeatedIDs()}
	for i := range list {
		e := &list[i]
		if mayBeRepeated(e) || (e.sharesWindow() && idIsNeeded[e.id]) {
			needs.Offsets = needs.Offsets.Append(e.offset, e.offset+1)
		}
	}
	return needs, true
}

// isNear reports whether an entry's record was sent within a window of one of some times. If the clock has been set
// back since, its send time counts both as stored and as corrected.
func (e *dedupEntry) isNear(times intervals.Set, window int64) bool {
	near := func(sent int64) bool { return times.Count(sent-window, sent+min(window, share.Never/2)) > 0 } // min avoids an overflow
	return near(e.sent) || near(e.sentByPresentClock())
}

// ForgetIDsBefore takes a result of IDNeeds, and drops from memory the ids before its first needed record, so that the
// start of the log can be deleted.
func (p *Partition) ForgetIDsBefore(needs share.IDNeeds) {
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

// recordNeeds reads a state as backlogs.load does, except that a key's backlog begins at its first flag.
func recordNeeds(s *share.State) *share.RecordNeeds {
	needs := &share.RecordNeeds{Next: s.Next, Backlogs: map[uint64]int64{}}
	for _, r := range s.Runs {
		// A claimant may ask a new leader for its lock, which the leader grants only if it finds the record.
		isNeverRead := r.Cancelled && r.Fate == share.Open && r.Claimant == 0
		if !isNeverRead {
			needs.Listed = needs.Listed.Append(r.First, r.Last+1)
		}
		if _, known := needs.Backlogs[r.Key]; r.HasBacklog && !known {
			needs.Backlogs[r.Key] = r.Last + 1
		}
	}
	needs.Listed = needs.Listed.Append(s.Next, share.Never)
	return needs
}

// repeatedIDs returns the ids in the window that have had a duplicate.
func (s *dedupWindow) repeatedIDs() []share.RepeatedID {
	indexes := map[[16]byte]int{}
	for i := range s.list {
		e := &s.list[i]
		if _, known := indexes[e.id]; e.isDuplicate && !known {
			indexes[e.id] = len(indexes)
		}
	}

	repeated := make([]share.RepeatedID, len(indexes))
	for i := range s.list {
		e := &s.list[i]
		if index, ok := indexes[e.id]; ok {
			id := &repeated[index]
			id.Offsets = id.Offsets.Append(e.offset, e.offset+1)
			id.Keys = append(id.Keys, e.key)
		}
	}
	return repeated
}

// HasBacklog reports whether some key's records wait only in the log.
func (p *Partition) HasBacklog() bool { return len(p.backlogs.byKey) > 0 }
