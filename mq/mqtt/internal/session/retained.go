package session

import (
	"cmp"
	"slices"
)

// A new subscription gets the retained messages that match it, which are the current state of their topics. Older
// messages may still be on their way to the client: the subscription's backlog. The backlog must be sent first.
//  1. Subscribe appends the subscription to awaiting. Only the first subscription in that list is served.
//  2. Once its backlog has been sent, RetainedDue returns it, and the caller passes the matching messages to Supply.
//  3. Next returns those messages ahead of the queue. After the last, finishRetained removes the subscription from
//     awaiting.
//
// Subscription.Backlog has the offsets at which the backlog ends. Subscription.Retained is the range of the retained
// messages' log that the subscription has yet to get. Session.retained has the supplied messages of awaiting[0] that
// are not sent yet.

// AwaitsRetained reports whether any subscription awaits its retained messages.
func (s *Session) AwaitsRetained() bool { return len(s.awaiting) > 0 }

// RetainedDue returns the subscription whose retained messages the caller must Supply before any message is sent, or
// nil. Retained messages are due only after the backlog, so that an older message does not replace the current state.
func (s *Session) RetainedDue() *Subscription {
	mustWait := s.Paused || s.RetainedPaused
	if mustWait || len(s.awaiting) == 0 || len(s.retained) > 0 {
		return nil
	}

	sub := s.awaiting[0]
	inBacklog := func(d Delivery) bool { return sub.Backlog.Covers(d.Message.Position) }
	// A part of the backlog is unsent if the caller has not offered it to the session yet, or if it is still queued.
	if sub.Backlog != nil && (!s.Offered.Reaches(sub.Backlog) || slices.ContainsFunc(s.queue[s.head:], inBacklog)) {
		return nil
	}
	sub.Backlog = nil
	return sub
}

// Supply takes the retained messages that match sub, and keeps the slice. It does nothing unless RetainedDue returns
// sub.
func (s *Session) Supply(sub *Subscription, matches []*Message) {
	if s.RetainedDue() != sub {
		return
	}
	s.retained = slices.DeleteFunc(matches, func(m *Message) bool { return m.Offset < sub.Retained.From || m.Offset >= sub.Retained.To })
	slices.SortFunc(s.retained, func(a, b *Message) int { return cmp.Compare(a.Offset, b.Offset) })
	s.finishRetained()
}

// popRetained removes the first supplied message, and returns the delivery that Next has built for it.
func (s *Session) popRetained() Delivery {
	d := s.builtByNext
	s.builtByNext = Delivery{}
	s.awaiting[0].Retained.From = d.Message.Offset + 1
	s.retained = s.retained[1:]
	s.finishRetained()
	return d
}

// noteIfOvertaking notes for TakeOvertaken that m leaves the queue. The backlog is meant to go before the retained
// messages, so only a publication beyond the backlog overtakes them.
func (s *Session) noteIfOvertaking(m *Message) {
	if m.Retain && s.AwaitsRetained() && !s.awaiting[0].Backlog.Covers(m.Position) {
		s.overtaken = true
	}
}

// TakeOvertaken reports whether, since the last call, a publication with the retain flag was sent ahead of pending
// retained messages. The caller must then update its retained messages before Supply, or it might supply an older one.
func (s *Session) TakeOvertaken() bool {
	overtaken := s.overtaken
	s.overtaken = false
	return overtaken
}

// finishRetained removes the first awaiting subscription once all its retained messages are sent.
func (s *Session) finishRetained() {
	if len(s.retained) > 0 {
		return
	}
	s.awaiting[0].Retained = Span{}
	s.dropFirstAwaiting()
	s.subsChanged = true
	s.pruneAwaiting()
}

// dropFirstAwaiting removes awaiting[0], and the messages that were supplied for it.
func (s *Session) dropFirstAwaiting() {
	s.retained = nil
	s.awaiting[0] = nil
	s.awaiting = s.awaiting[1:]
}

// pruneAwaiting drops removed subscriptions from the front of s.awaiting. It filters the whole list only when they are
// many, since a search for each would make a large UNSUBSCRIBE take quadratic time.
func (s *Session) pruneAwaiting() {
	removed := func(sub *Subscription) bool { return s.subs[sub.Filter] != sub }
	for len(s.awaiting) > 0 && removed(s.awaiting[0]) {
		s.dropFirstAwaiting()
	}
	if len(s.awaiting) > 2*len(s.subs) {
		s.awaiting = slices.DeleteFunc(s.awaiting, removed)
	}
}
