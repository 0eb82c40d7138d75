package session

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
)

// This file keeps a session's subscriptions, and counts the bytes that they add to a Snapshot, its saved form.

// Subscriptions returns the subscriptions, sorted by filter.
func (s *Session) Subscriptions() []*Subscription {
	return slices.SortedFunc(maps.Values(s.subs), func(a, b *Subscription) int { return cmp.Compare(a.Filter, b.Filter) })
}

// Subscription returns the subscription with a filter, or nil.
func (s *Session) Subscription(filter string) *Subscription { return s.subs[filter] }

// SubscriptionCount returns the number of subscriptions.
func (s *Session) SubscriptionCount() int { return len(s.subs) }

// FilterBytes returns the sum of the subscriptions' StoredSize.
func (s *Session) FilterBytes() int { return s.filterBytes }

// StartBytes returns an upper bound for the size of the subscriptions' start offsets in the next Snapshot.
func (s *Session) StartBytes() int { return s.startBytes }

// PlainSubscriptions returns the subscriptions without the shared ones. The caller must not change the slice.
func (s *Session) PlainSubscriptions() []*Subscription {
	if s.plain == nil {
		s.plain = slices.DeleteFunc(s.Subscriptions(), func(sub *Subscription) bool {
			group, _ := filter.SplitShared(sub.Filter)
			return group != ""
		})
	}
	return s.plain
}

// ProgressOnly reports whether the smaller SnapshotProgress should replace a full Snapshot. That pays off with QoS 2,
// where the session is saved for each message. It is possible if the subscriptions are as in the last Snapshot, and
// none awaits retained messages.
func (s *Session) ProgressOnly() bool { return s.usedQoS2 && !s.subsChanged && len(s.awaiting) == 0 }

// StoredSize estimates what a subscription adds to an encoded State.
func StoredSize(filter string) int {
	quoted, _ := json.Marshal(filter) // cannot fail for a string
	return len(quoted) + 64           // 64 for the field names and options
}

// Subscribe adds a subscription, or replaces the one with its filter.
func (s *Session) Subscribe(sub *Subscription) {
	s.Unsubscribe(sub.Filter)
	if s.subs == nil {
		s.subs = map[string]*Subscription{}
	}
	s.subs[sub.Filter] = sub
	s.subsChanged = true
	s.plain = nil
	s.countStart(sub)
	s.filterBytes += StoredSize(sub.Filter)
	if sub.Retained != (Span{}) { // it is owed retained messages, and stays in awaiting until it has got them
		s.awaiting = append(s.awaiting, sub)
	}
}

// Unsubscribe removes a subscription, and reports whether there was one. Messages that already wait are still sent.
func (s *Session) Unsubscribe(filter string) bool {
	if s.subs[filter] == nil {
		return false
	}
	delete(s.subs, filter)
	s.subsChanged = true
	s.plain = nil
	s.filterBytes -= StoredSize(filter) // startBytes is only an upper bound, which the next Snapshot recomputes
	s.pruneAwaiting()
	return true
}

// Takes reports whether the subscription accepts a message whose topic matches its filter. It refuses messages from
// before its start and, with NoLocal, the client's own. The start is an offset in From or, for a partition that had no
// leader at the time, a leader epoch in Epochs. Covers means that the message lies before that.
func (sub *Subscription) Takes(m *Message, clientID string) bool {
	belowStart := sub.From.Covers(m.Position) && !sub.FromEpochs.At(m.Log, m.Partition).Precedes(m.Epoch)
	earlier := belowStart || sub.Epochs.Covers(m.Position, m.Epoch)
	echo := sub.NoLocal && m.Sender == clientID
	return !earlier && !echo
}
