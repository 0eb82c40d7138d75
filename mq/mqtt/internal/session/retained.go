package session

import (
	"cmp"
	"slices"
)

// A new subscription gets the retained messages that match it, which are the current state of their topics. The client
// must not get an older state after a newer one. So the backlog goes first: the messages that were already on their way
// to the client, which are those below the offsets in Subscription.Backlog.
//
//  1. Subscribe appends the subscription to s.awaiting. Only the first subscription in that list is served.
//  2. The session goes on sending from its queue, until the backlog is sent. Then RetainedDue returns the subscription.
//  3. The queue now stands still. The caller passes the matching messages to Supply, which puts them in s.retained.
//  4. The session sends those (popRetained). After the last, the subscription leaves s.awaiting.
//
// During step 2 the queue may also send a publication that is newer than the backlog, and that replaces a retained
// message. It "overtakes" the retained messages. TakeOvertaken tells the caller, who must not supply the replaced one.

// AwaitsRetained reports whether any subscription awaits its retained messages.
func (s *Session) AwaitsRetained() bool { return len(s.awaiting) > 0 }

// RetainedDue returns the subscription whose retained messages the caller must Supply before any message is sent, or
// nil.
func (s *Session) RetainedDue() *Subscription {
	mustWait := s.Paused || s.RetainedPaused // the latter until a starting gateway has read the retained messages
	alreadySupplied := len(s.retained) > 0
	if mustWait || len(s.awaiting) == 0 || alreadySupplied {
		return nil
	}

	sub := s.awaiting[0]
	inBacklog := func(d Delivery) bool { return sub.Backlog.Covers(d.Message.Position) }
	// A part of the backlog is unsent if the caller has not offered it to the session yet, or if it is still queued.
	if sub.Backlog != nil && (!s.Offered.Reaches(sub.Backlog) || slices.ContainsFunc(s.queue[s.head:], inBacklog)) {
		return nil
	}
	sub.Backlog = nil // all of it is sent
	return sub
}

// Supply takes the retained messages that match sub, and keeps the slice. It does nothing unless RetainedDue returns
// sub.
func (s *Session) Supply(sub *Subscription, matches []*Message) {
	if s.RetainedDue() != sub {
		return
	}
	// Retained messages have a log of their own. sub.Retained is the range of its offsets that sub has yet to get.
	s.retained = slices.DeleteFunc(matches, func(m *Message) bool { return m.Offset < sub.Retained.From || m.Offset >= sub.Retained.To })
	slices.SortFunc(s.retained, func(a, b *Message) int { return cmp.Compare(a.Offset, b.Offset) })
	s.finishIfAllRetainedSent()
}

// popRetained removes the first supplied message, and returns the delivery that Next has built for it.
func (s *Session) popRetained() Delivery {
	d := s.builtByNext
	s.builtByNext = Delivery{}
	s.awaiting[0].Retained.From = d.Message.Offset + 1
	s.retained = s.retained[1:]
	s.finishIfAllRetainedSent()
	return d
}

// finishIfAllRetainedSent removes the first awaiting subscription once all its retained messages are sent.
func (s *Session) finishIfAllRetainedSent() {
	if len(s.retained) > 0 {
		return
	}
	s.awaiting[0].Retained = Span{}
	s.dropFirstAwaiting()
	s.subsChanged = true // Retained is stored with the subscription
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

// noteIfOvertaking is called when m leaves the queue. It notes for TakeOvertaken whether m overtakes retained messages.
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
