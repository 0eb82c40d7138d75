package session

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// A session may store the starts of thousands of subscriptions. Their epochs differ only if a leader has changed in
// between, so an encoded State lists each value once, in StartEpochs, and a subscription has its number in that list.

func (e OffsetEpochs) equal(other OffsetEpochs) bool { return maps.EqualFunc(e, other, slices.Equal) }

func (e OffsetEpochs) storedSize() int {
	data, _ := json.Marshal(e) // cannot fail for this type
	return len(data) + 1
}

// StartSize returns about how much the subscription's start adds to an encoded State, apart from State.StartEpochs.
func (sub *Subscription) StartSize() int {
	if sub.FromEpochs == nil {
		return sub.From.StoredSize()
	}
	return sub.From.StoredSize() + len(`,"fromIn":10`)
}

// hasPassedStart reports whether the session no longer needs a subscription's start. An offset that lies beyond the
// start of a later epoch awaits its cut. An equal offset is usual in an idle partition after a change of leader, where
// keeping every start would use up the session's size limit.
func (s *State) hasPassedStart(sub *Subscription) bool {
	for log, starts := range sub.From {
		for p := range int32(len(starts)) {
			olderEpoch := s.NextEpochs.At(log, p).Precedes(sub.FromEpochs.At(log, p).Epoch())
			if olderEpoch && s.Next.At(log, p) > starts[p] {
				return false
			}
		}
	}
	return s.Next.Reaches(sub.From)
}

// listStartEpochs sets StartEpochs, and the subscriptions' numbers in it.
func (s *State) listStartEpochs() {
	s.StartEpochs = nil
	for i := range s.Subscriptions {
		sub := &s.Subscriptions[i]
		sub.FromEpochsNumber = slices.IndexFunc(s.StartEpochs, sub.FromEpochs.equal) + 1
		if sub.FromEpochsNumber == 0 && sub.FromEpochs != nil {
			s.StartEpochs = append(s.StartEpochs, sub.FromEpochs)
			sub.FromEpochsNumber = len(s.StartEpochs)
		}
	}
}

// resolveStartEpochs is the reverse of listStartEpochs.
func (s *State) resolveStartEpochs() error {
	for i := range s.Subscriptions {
		sub := &s.Subscriptions[i]
		if sub.FromEpochsNumber < 0 || sub.FromEpochsNumber > len(s.StartEpochs) {
			return fmt.Errorf("a subscription names the start epochs %d, and the session has %d", sub.FromEpochsNumber, len(s.StartEpochs))
		}
		if sub.FromEpochsNumber > 0 {
			sub.FromEpochs = s.StartEpochs[sub.FromEpochsNumber-1]
		}
	}
	return nil
}

// countStart adds a new subscription to startBytes. Consecutive subscriptions with equal epochs share them.
func (s *Session) countStart(sub *Subscription) {
	s.startBytes += sub.StartSize()
	if sub.FromEpochs == nil {
		return
	}
	if !sub.FromEpochs.equal(s.lastStartEpochs) {
		s.lastStartEpochs = sub.FromEpochs
		s.startBytes += sub.FromEpochs.storedSize()
	}
	sub.FromEpochs = s.lastStartEpochs
}
