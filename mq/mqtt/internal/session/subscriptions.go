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

// StartBytes bounds the sum of the StoredSize of the subscriptions' From in the next Snapshot.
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
func (s *Session) ProgressOnly() bool { return s.usedQoS2 && !s.subsChanged && len(s.owed) == 0 }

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
	s.subsChanged, s.plain = true, nil
	s.startBytes += sub.From.StoredSize()
	s.filterBytes += StoredSize(sub.Filter)
	if sub.Owed != (Span{}) {
		s.owed = append(s.owed, sub)
	}
}

// Unsubscribe removes a subscription, and reports whether there was one. Messages that already wait are still sent.
func (s *Session) Unsubscribe(filter string) bool {
	if s.subs[filter] == nil {
		return false
	}
	delete(s.subs, filter)
	s.subsChanged, s.plain = true, nil
	s.filterBytes -= StoredSize(filter)
	s.pruneOwed()
	return true
}

// pruneOwed drops removed subscriptions from the front of owed. It drops the others only when they are many, since a
// search for each would make one large packet quadratic.
func (s *Session) pruneOwed() {
	removed := func(sub *Subscription) bool { return s.subs[sub.Filter] != sub }
	for len(s.owed) > 0 && removed(s.owed[0]) {
		s.owed[0], s.retained = nil, nil
		s.owed = s.owed[1:]
	}
	if len(s.owed) > 2*len(s.subs) {
		s.owed = slices.DeleteFunc(s.owed, removed)
	}
}

// Owed returns the subscription whose retained messages the caller must Supply before any message is sent, or nil.
// They follow the backlog, so that an older message of a topic does not replace its current state.
func (s *Session) Owed() *Subscription {
	mustWait := s.Held || s.RetainedHeld
	if mustWait || len(s.owed) == 0 || len(s.retained) > 0 {
		return nil
	}

	sub := s.owed[0]
	inBacklog := func(d Delivery) bool { return sub.Backlog.Covers(d.Message.Position) }
	if sub.Backlog != nil && (!s.Offered.Reaches(sub.Backlog) || slices.ContainsFunc(s.queue[s.head:], inBacklog)) {
		return nil
	}
	sub.Backlog = nil
	return sub
}

// Owes reports whether any subscription awaits its retained messages.
func (s *Session) Owes() bool { return len(s.owed) > 0 }

// TakeOvertaken reports whether a publication with the retain flag has passed owed retained messages since the last
// call. The caller must then bring its retained messages up to date before Supply, or it might supply an older one.
func (s *Session) TakeOvertaken() bool {
	overtaken := s.overtaken
	s.overtaken = false
	return overtaken
}

// Supply takes the retained messages that match sub, and keeps the slice. It does nothing unless Owed returns sub.
func (s *Session) Supply(sub *Subscription, matches []*Message) {
	if s.Owed() != sub {
		return
	}
	s.retained = slices.DeleteFunc(matches, func(m *Message) bool { return m.Offset < sub.Owed.From || m.Offset >= sub.Owed.To })
	slices.SortFunc(s.retained, func(a, b *Message) int { return cmp.Compare(a.Offset, b.Offset) })
	s.closeOwed()
}

func (s *Session) closeOwed() {
	if len(s.retained) == 0 {
		s.owed[0].Owed, s.retained = Span{}, nil
		s.owed[0] = nil
		s.owed = s.owed[1:]
		s.subsChanged = true
		s.pruneOwed()
	}
}

// Takes reports whether the subscription of a client gets a message whose topic matches its filter.
func (sub *Subscription) Takes(m *Message, clientID string) bool {
	earlier := sub.From.Covers(m.Position) || sub.Epochs.Covers(m.Position, m.Epoch)
	echo := sub.NoLocal && m.Sender == clientID
	return !earlier && !echo
}
