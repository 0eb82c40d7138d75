package session

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// This file sends messages to the client. An unfinished delivery of QoS 1 or 2 is in the queue or in flights, the list
// of unacknowledged deliveries. A snapshot covers both, so that the next connection continues where this one has ended.
//  1. Offer appends a delivery to the queue, which is s.queue[s.head:].
//  2. Next picks what to send: retransmissions first, then retained messages, then the head of the queue.
//  3. Send gives the delivery a packet id, and moves it to flights. PUBACK, or PUBREC and PUBCOMP, remove it.
//  4. Resume restores the flights of a snapshot, and marks each for retransmission.
//
// A shared subscription gives each message to one of several clients. Its deliveries are in no snapshot. Only they have
// a Settle function, which reports that the message is finished, or that another client should get it.

// Offer queues a delivery, or returns false if the queue is not empty and would exceed bytesMax.
func (s *Session) Offer(d Delivery, bytesMax int) bool {
	if s.queuedBytes > 0 && s.queuedBytes+d.Size() > bytesMax {
		return false
	}
	if len(s.queue) == cap(s.queue) && s.head > len(s.queue)/2 { // reuse the array instead of growing it
		s.queue = slices.Delete(s.queue, 0, s.head)
		s.head = 0
	}
	s.queue = append(s.queue, d)
	s.queuedBytes += d.Size()
	return true
}

// QueuedBytes returns the size of the messages that wait.
func (s *Session) QueuedBytes() int { return s.queuedBytes }

// First returns the first message that waits, or nil.
func (s *Session) First() *Message {
	if s.head == len(s.queue) {
		return nil
	}
	return s.queue[s.head].Message
}

// Stuck reports whether several messages wait, and the first of them is the same as at the last call. The
// client then seems not to read, and the caller may Shed.
func (s *Session) Stuck() bool {
	if len(s.queue)-s.head < 2 {
		return false
	}
	before := s.stuckAt
	s.stuckAt = s.queue[s.head].Message.Position
	return s.stuckAt == before
}

// Shed frees the queue of a client that does not read, and lowers offered so that the dropped messages are offered
// again later. It keeps the first message, and the messages of shared subscriptions, which no offset brings back.
//
// offered has, for each partition, the offset below which the session has been offered its messages.
func (s *Session) Shed(offered Offsets) {
	var kept []Delivery
	for i, d := range s.queue[s.head:] {
		if i == 0 || d.Settle != nil {
			kept = append(kept, d)
			continue
		}
		s.queuedBytes -= d.Size()
		offered.rewindTo(d.Message.Position)
	}
	s.queue = kept
	s.head = 0
}

// WantsShared reports whether the client keeps up well enough to get a message of a shared subscription: fewer
// than credit messages wait or are in flight.
func (s *Session) WantsShared(credit int) bool {
	return !s.Paused && len(s.queue)-s.head+len(s.flights) < min(s.limits.Window, credit)
}

// ReturnShared gives back the messages of shared subscriptions that the client has not acknowledged.
func (s *Session) ReturnShared() {
	for _, f := range s.flights {
		if f.settle != nil {
			f.settle(forAnotherClient)
		}
	}
	for _, d := range s.queue[s.head:] {
		if d.Settle != nil {
			d.Settle(forAnotherClient)
		}
	}
}

// Next returns the delivery that may be sent now, or nil. It is valid until the session changes. The caller goes on
// with Send or Skip.
func (s *Session) Next() *Delivery {
	windowFull := len(s.flights)-s.resends >= s.limits.Window // flights that await retransmission do not count
	if f := s.firstToResend(); f != nil {
		if windowFull || f.Released { // Released: past its PUBREC, so Drain repeats the PUBREL instead
			return nil
		}
		s.builtByNext = Delivery{Message: f.message, QoS: f.QoS, Retain: f.Retain, SubscriptionIDs: f.SubscriptionIDs}
		return &s.builtByNext
	}

	d := s.nextUnsent()
	if d == nil {
		return nil
	}
	if d.QoS > 0 && (windowFull || s.sentBytes >= sentBytesMax) {
		return nil
	}
	return d
}

// nextUnsent returns the next retained message, or else the head of the queue, or nil.
//
// New subscriptions wait in s.awaiting for their retained messages. When it is the turn of s.awaiting[0], RetainedDue
// returns it until the caller has looked its messages up and put them into s.retained (Supply, in retained.go).
func (s *Session) nextUnsent() *Delivery {
	switch {
	case s.Paused || s.RetainedDue() != nil: // the queue must not pass the messages that Supply will bring
		return nil
	case len(s.retained) > 0:
		s.builtByNext = Delivery{Message: s.retained[0], Retain: true}
		s.builtByNext.Add(s.awaiting[0]) // sets the QoS and the subscription identifier
		return &s.builtByNext
	case s.head < len(s.queue):
		return &s.queue[s.head]
	}
	return nil
}

// popUnsent removes the delivery that nextUnsent returned.
func (s *Session) popUnsent() Delivery {
	if len(s.retained) > 0 {
		return s.popRetained()
	}

	d := s.queue[s.head]
	s.queue[s.head] = Delivery{}
	s.noteIfOvertaking(d.Message) // if d replaces a retained message, Supply must not bring the older one after it
	s.queuedBytes -= d.Size()
	s.head++
	if s.head == len(s.queue) {
		s.queue = s.queue[:0]
		s.head = 0
		if cap(s.queue) > 64 { // an idle client keeps no large array
			s.queue = nil
		}
	}
	return d
}

// Skip drops what Next returned.
func (s *Session) Skip() {
	switch resend := s.firstToResend(); {
	case resend == nil: // a message that was never sent
		d := s.popUnsent()
		if d.Settle != nil {
			d.Settle(asFinished)
		}
	case resend.QoS == 2: // the client may hold the id, and only PUBREL frees it
		resend.Released = true
		resend.message = nil
	default: // a retransmission of QoS 1
		s.endFlight(s.flightIndex(resend.ID))
	}
}

// Send appends the PUBLISH packet for d, which Next returned, to dst. It leaves out the payload, which the caller must
// write next. It skips a message that has expired or is too large for the client, and then returns false.
func (s *Session) Send(dst []byte, d *Delivery, now Time) (_ []byte, sent bool) {
	m := d.Message
	resend := s.firstToResend()
	p := packet.Publish{Topic: m.Topic, Payload: m.Payload, QoS: d.QoS, Retain: d.Retain}
	if m.Properties != nil {
		p.Properties = *m.Properties
	}

	p.Properties.SubscriptionIDs = d.SubscriptionIDs
	if m.Expiry != nil {
		p.Properties.MessageExpiry = packet.Some(uint32((m.Expiry.Left(now) + 999) / 1000)) // in seconds, rounded up
	}

	// Message.Size overestimates the packet, so the exact size is needed only near the client's limit. A subscription
	// identifier takes up to 5 bytes.
	spare := s.limits.PacketBytesMax - m.Size - 5*len(d.SubscriptionIDs)
	if spare < 0 {
		spare = s.limits.PacketBytesMax - packet.Size(s.limits.Version, &p)
	}

	tooLarge := spare < 0
	expired := resend == nil && m.Expired(now) // a delivery that has begun must be completed
	if tooLarge || expired {
		s.Skip()
		return dst, false
	}

	if spare >= 8 { // the alias takes 3 bytes, and may lengthen the packet's two length fields
		s.alias(&p)
	}
	if resend != nil {
		p.ID = resend.ID
		p.Dup = true
		s.clearMustResend(resend)
	} else {
		p.ID = s.beginFlight(s.popUnsent())
	}

	return packet.AppendHead(dst, s.limits.Version, &p), true
}

// alias replaces a packet's topic with its alias, or assigns the topic an alias while some are unused.
func (s *Session) alias(p *packet.Publish) {
	if alias := s.aliases[p.Topic]; alias != 0 {
		p.Topic = ""
		p.Properties.TopicAlias = alias
	} else if len(s.aliases) < min(s.limits.AliasesMax, aliasesMax) && len(p.Topic) <= aliasBytesMax {
		if s.aliases == nil {
			s.aliases = map[string]uint16{}
		}
		p.Properties.TopicAlias = uint16(len(s.aliases) + 1)
		s.aliases[p.Topic] = p.Properties.TopicAlias
	}
}
