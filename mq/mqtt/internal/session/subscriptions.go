package session

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
)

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

// ProgressOnly reports whether the session has used QoS 2, and its subscriptions are as in the last Snapshot.
func (s *Session) ProgressOnly() bool { return s.usedQoS2 && !s.subsChanged && len(s.awaiting) == 0 }

// StoredSize estimates what a subscription adds to an encoded State.
func StoredSize(filter string) int {
	quoted, _ := json.Marshal(filter) // cannot fail for a string
	return len(quoted) + 64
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
	s.startBytes += sub.From.StoredSize()
	s.filterBytes += StoredSize(sub.Filter)
	if sub.Retained != (Span{}) {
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
	s.filterBytes -= StoredSize(filter)
	s.pruneRetainedDue()
	return true
}

// pruneAwaiting drops removed subscriptions from the front of s.awaiting. It filters the whole list only when they are
// many, since a search for each would make a large UNSUBSCRIBE take quadratic time.
func (s *Session) pruneRetainedDue() {
	removed := func(sub *Subscription) bool { return s.subs[sub.Filter] != sub }
	for len(s.awaiting) > 0 && removed(s.awaiting[0]) {
		s.awaiting[0] = nil
		s.retained = nil
		s.awaiting = s.awaiting[1:]
	}
	if len(s.awaiting) > 2*len(s.subs) {
		s.awaiting = slices.DeleteFunc(s.awaiting, removed)
	}
}

// RetainedDue returns the subscription whose retained messages the caller must Supply before any message is sent, or
// nil. Retained messages are due only after the backlog, so that an older message does not replace the current state.
func (s *Session) RetainedDue() *Subscription {
	mustWait := s.Paused || s.RetainedPaused
	if mustWait || len(s.awaiting) == 0 || len(s.retained) > 0 {
		return nil
	}

	sub := s.awaiting[0]
	inBacklog := func(d Delivery) bool { return sub.Backlog.Covers(d.Message.Position) }
	if sub.Backlog != nil && (!s.Offered.Reaches(sub.Backlog) || slices.ContainsFunc(s.queue[s.head:], inBacklog)) {
		return nil
	}
	sub.Backlog = nil
	return sub
}

// AwaitsRetained reports whether any subscription awaits its retained messages.
func (s *Session) AwaitsRetained() bool { return len(s.awaiting) > 0 }

// TakeOvertaken reports whether, since the last call, a publication with the retain flag was sent ahead of pending
// retained messages. The caller must then update its retained messages before Supply, or it might supply an older one.
func (s *Session) TakeOvertaken() bool {
	overtaken := s.overtaken
	s.overtaken = false
	return overtaken
}

// Supply takes the retained messages that match sub, and keeps the slice. It does nothing unless RetainedDue returns
// sub.
func (s *Session) Supply(sub *Subscription, matches []*Message) {
	if s.RetainedDue() != sub {
		return
	}
	s.retained = slices.DeleteFunc(matches, func(m *Message) bool { return m.Offset < sub.Retained.From || m.Offset >= sub.Retained.To })
	slices.SortFunc(s.retained, func(a, b *Message) int { return cmp.Compare(a.Offset, b.Offset) })
	s.closeRetainedDue()
}

// finishRetained removes the first awaiting subscription once all its retained messages are sent.
func (s *Session) closeRetainedDue() {
	if len(s.retained) == 0 {
		s.awaiting[0].Retained = Span{}
		s.retained = nil
		s.awaiting[0] = nil
		s.awaiting = s.awaiting[1:]
		s.subsChanged = true
		s.pruneRetainedDue()
	}
}

// Takes reports whether the subscription accepts a message whose topic matches its filter. It refuses messages from
// before its start and, with NoLocal, the client's own.
func (sub *Subscription) Takes(m *Message, clientID string) bool {
	earlier := sub.From.Covers(m.Position) || sub.Epochs.Covers(m.Position, m.Epoch)
	echo := sub.NoLocal && m.Sender == clientID
	return !earlier && !echo
}
