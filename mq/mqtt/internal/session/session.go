// Package session is the state machine of an MQTT session: its subscriptions, the messages that wait for the client,
// the exchanges of QoS 1 and 2 in both directions, and the bytes to send. It does no I/O and has no clock.
//
// The caller offers messages, passes on the client's acknowledgements, and collects output with [Session.Drain],
// [Session.Next] and [Session.Send]. If [Session.TakeUnsaved] then returns true, the caller must store a
// [Session.Snapshot] before it writes that output. That rule keeps QoS 2 from doubling a message after a crash.
package session

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// A connection may end between any two packets, and the next connection must continue each exchange where it was.
//
// Invariant: an unfinished delivery of QoS 1 or 2 is in the queue or in flights, and a snapshot covers both.
//  1. Offer appends a delivery to the queue.
//  2. Next picks what to send: retransmissions first, then retained messages, then the head of the queue.
//  3. Send gives the delivery a packet id, and moves it to flights. PUBACK, or PUBREC and PUBCOMP, remove it.
//  4. Resume restores the flights of a snapshot, and marks each for retransmission.

const (
	// sentBytesMax bounds the messages in flight, which a resumption reads into memory.
	sentBytesMax = 4 << 20
	// aliasesMax and aliasBytesMax bound the topics that get an alias.
	aliasesMax, aliasBytesMax = 32, 256
	// These are the memory for a flight, and for each subscription identifier of a delivery.
	flightBytes, idBytes = 128, 4
)

// Message is a record as subscribers see it. Sessions share it, so it does not change.
type Message struct {
	Position
	Topic      string
	Payload    []byte
	Sender     string // a client id
	QoS        byte
	Retain     bool
	Epoch      int32              // the record's leader epoch
	Expiry     *Expiry            // nil: never
	Properties *packet.Properties // nil: none
	Size       int                // about the memory that it takes
}

// Delivery is a message for one client.
type Delivery struct {
	Message         *Message
	QoS             byte
	Retain          bool
	SubscriptionIDs []uint32
	// Settle is set for a shared subscription, whose messages the session does not store. It is called once, with false
	// if another client should get the message.
	Settle func(finished bool)
}

// Size estimates the memory for the delivery and its message.
func (d *Delivery) Size() int { return d.Message.Size + idBytes*len(d.SubscriptionIDs) }

// Add merges a matching subscription into the delivery: the highest QoS wins, and all identifiers are kept.
func (d *Delivery) Add(sub *Subscription) {
	d.QoS = max(d.QoS, min(sub.QoS, d.Message.QoS))
	d.Retain = d.Retain || (sub.RetainAsPublished && d.Message.Retain)
	if sub.ID != 0 {
		d.SubscriptionIDs = append(d.SubscriptionIDs, sub.ID)
	}
}

// Limits are the values that CONNECT and CONNACK have negotiated.
type Limits struct {
	Version        packet.Version
	Window         int // deliveries in flight
	PacketBytesMax int
	AliasesMax     int
}

// flight is an unacknowledged delivery: its stored Sent, and the state that only this connection has.
type flight struct {
	Sent
	size       int
	settle     func(finished bool)
	mustResend bool     // sent on an earlier connection, and not yet on this one
	again      *Message // the message to retransmit; nil if only PUBREL must be repeated
}

// Session is the session of a connected client. It is not safe for concurrent use.
type Session struct {
	// Paused stops the sending of new messages. Replies and retransmissions are still sent.
	Paused bool
	// RetainedPaused stops the sending of retained messages. Other messages may overtake them.
	RetainedPaused bool
	// Offered holds the offsets below which every matching message has been offered. The caller must keep it current
	// while AwaitsRetained is true.
	Offered Offsets

	limits      Limits
	subs        map[string]*Subscription
	filterBytes int
	startBytes  int             // see StartBytes
	plain       []*Subscription // the result of PlainSubscriptions, or nil
	subsChanged bool            // since the last Snapshot
	usedQoS2    bool
	overtaken   bool            // see TakeOvertaken
	awaiting    []*Subscription // subscriptions that await retained messages; any but the first may be unsubscribed
	retained    []*Message      // the retained messages for awaiting[0], after Supply
	queue       []Delivery      // queue[head:] waits to be sent
	head        int
	queuedBytes int
	stuckAt     Position // the queue's first message at the last call of Stuck
	flights     []flight // in the order of sending
	resends     int      // how many flights await their retransmission
	sharedBytes int      // of the shared subscriptions' messages in flight, which their queues keep
	resendBytes int      // of the messages that must be repeated
	sentBytes   int
	sentIDs     int // the number of subscription identifiers in flights
	lastID      uint16
	received    map[uint16]*SequenceID
	aliases     map[string]uint16
	replies     []byte
	unsaved     bool     // see TakeUnsaved
	next        Delivery // what Next returned, unless that is in the queue
}

// Resume builds a session from a stored state, which is empty for a new session. messages has the messages of
// state.Sent that are still in their logs.
func Resume(state *State, messages map[Position]*Message, limits Limits) *Session {
	s := &Session{limits: limits, lastID: state.LastID, received: maps.Clone(state.Received)}
	for _, sub := range state.Subscriptions {
		s.Subscribe(&sub)
	}
	for _, sent := range state.Sent {
		f := flight{Sent: sent, mustResend: true}
		switch m := messages[sent.Position]; {
		case m != nil && !sent.Released:
			f.again = m
			f.size = m.Size
		case sent.QoS == 2: // the client may hold the id, and only PUBREL frees it
			f.Released = true
		default:
			continue
		}
		s.flights = append(s.flights, f)
		s.sentBytes += f.size
		s.sentIDs += len(f.SubscriptionIDs)
	}
	s.resends = len(s.flights)
	s.resendBytes = s.sentBytes
	return s
}

// Snapshot fills in the session's part of a state. offered holds the offsets below which every match was offered, and
// becomes part of the state.
func (s *Session) Snapshot(state *State, offered Offsets) {
	s.SnapshotProgress(state, offered)
	s.startBytes = 0
	for _, sub := range s.Subscriptions() {
		stored := *sub
		if state.Next.Reaches(sub.From) {
			stored.From = nil
		}
		s.startBytes += stored.From.StoredSize()
		state.Subscriptions = append(state.Subscriptions, stored)
	}
	s.subsChanged = false
}

// SnapshotProgress is Snapshot without the subscriptions.
func (s *Session) SnapshotProgress(state *State, offered Offsets) {
	for _, d := range s.queue[s.head:] {
		if at := d.Message.Position; d.Settle == nil && offered.Covers(at) {
			offered[at.Log][at.Partition] = at.Offset
		}
	}
	state.Next = offered
	state.LastID = s.lastID
	state.Received = maps.Clone(s.received)
	for _, f := range s.flights {
		if f.settle == nil {
			state.Sent = append(state.Sent, f.Sent)
		}
	}
}

// Offer queues a delivery. It refuses the delivery and returns false if the queue is not empty and would exceed
// bytesMax.
func (s *Session) Offer(d Delivery, bytesMax int) bool {
	if s.queuedBytes > 0 && s.queuedBytes+d.Size() > bytesMax {
		return false
	}
	if len(s.queue) == cap(s.queue) && s.head > len(s.queue)/2 {
		s.queue = slices.Delete(s.queue, 0, s.head)
		s.head = 0
	}
	s.queue = append(s.queue, d)
	s.queuedBytes += d.Size()
	return true
}

// QueuedBytes returns the size of the messages that wait.
func (s *Session) QueuedBytes() int { return s.queuedBytes }

// HeldBytes estimates the memory that the session would free if its client took all messages and ended all exchanges.
func (s *Session) HeldBytes() int {
	const pointerBytes, receivedBytes = 8, 32
	messages := s.queuedBytes + s.resendBytes + s.sharedBytes + pointerBytes*cap(s.retained)
	exchanges := flightBytes*len(s.flights) + idBytes*s.sentIDs + receivedBytes*len(s.received)
	return messages + exchanges + len(s.replies)
}

// First returns the first message that waits, or nil.
func (s *Session) First() *Message {
	if s.head == len(s.queue) {
		return nil
	}
	return s.queue[s.head].Message
}

// Stuck reports whether several messages wait, and the first of them is the same as at the last call.
func (s *Session) Stuck() bool {
	if len(s.queue)-s.head < 2 {
		return false
	}
	before := s.stuckAt
	s.stuckAt = s.queue[s.head].Message.Position
	return s.stuckAt == before
}

// Shed drops the waiting messages that can be offered again, except the first, and lowers offered to their offsets.
func (s *Session) Shed(offered Offsets) {
	var kept []Delivery
	for i, d := range s.queue[s.head:] {
		if i == 0 || d.Settle != nil {
			kept = append(kept, d)
			continue
		}
		s.queuedBytes -= d.Size()
		if at := d.Message.Position; offered.Covers(at) {
			offered[at.Log][at.Partition] = at.Offset
		}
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
			f.settle(false)
		}
	}
	for _, d := range s.queue[s.head:] {
		if d.Settle != nil {
			d.Settle(false)
		}
	}
}

// Next returns the delivery that may be sent now, or nil. It is valid until the session changes. The caller goes on
// with Send or Skip.
func (s *Session) Next() *Delivery {
	full := len(s.flights)-s.resends >= s.limits.Window
	if f := s.firstToResend(); f != nil {
		if full || f.Released {
			return nil
		}
		s.next = Delivery{Message: f.again, QoS: f.QoS, Retain: f.Retain, SubscriptionIDs: f.SubscriptionIDs}
		return &s.next
	}

	d := &s.next
	switch {
	case s.Paused || s.RetainedDue() != nil:
		return nil
	case len(s.retained) > 0:
		*d = Delivery{Message: s.retained[0], Retain: true}
		d.Add(s.awaiting[0])
	case s.head < len(s.queue):
		d = &s.queue[s.head]
	default:
		return nil
	}
	if d.QoS > 0 && (full || s.sentBytes >= sentBytesMax) {
		return nil
	}
	return d
}

func (s *Session) firstToResend() *flight {
	if s.resends == 0 {
		return nil
	}
	return &s.flights[slices.IndexFunc(s.flights, func(f flight) bool { return f.mustResend })]
}

// pop removes the delivery that Next returned, which must not be a retransmission.
func (s *Session) pop() (d Delivery) {
	if len(s.retained) > 0 {
		d = s.next
		s.next = Delivery{}
		s.awaiting[0].Retained.From = d.Message.Offset + 1
		s.retained = s.retained[1:]
		s.closeRetainedDue()
		return d
	}
	d = s.queue[s.head]
	s.queue[s.head] = Delivery{}
	if d.Message.Retain && s.AwaitsRetained() && !s.awaiting[0].Backlog.Covers(d.Message.Position) {
		s.overtaken = true
	}
	s.queuedBytes -= d.Size()
	s.head++
	if s.head == len(s.queue) {
		s.queue = s.queue[:0]
		s.head = 0
		if cap(s.queue) > 64 {
			s.queue = nil
		}
	}
	return d
}

// Skip drops what Next returned.
func (s *Session) Skip() {
	switch f := s.firstToResend(); {
	case f == nil:
		if d := s.pop(); d.Settle != nil {
			d.Settle(true)
		}
	case f.QoS == 2:
		f.Released = true
		f.again = nil
	default:
		s.endFlight(s.find(f.ID))
	}
}

// Send appends the PUBLISH packet for d, which Next returned, to dst. It leaves out the payload, which the caller must
// write next. It skips a message that has expired or is too large for the client, and then returns false.
func (s *Session) Send(dst []byte, d *Delivery, now Time) (_ []byte, sent bool) {
	m := d.Message
	again := s.firstToResend()
	p := packet.Publish{Topic: m.Topic, Payload: m.Payload, QoS: d.QoS, Retain: d.Retain}
	if m.Properties != nil {
		p.Properties = *m.Properties
	}

	p.Properties.SubscriptionIDs = d.SubscriptionIDs
	if m.Expiry != nil {
		p.Properties.MessageExpiry = packet.Some(uint32((m.Expiry.Left(now) + 999) / 1000))
	}

	spare := s.limits.PacketBytesMax - m.Size - 5*len(d.SubscriptionIDs) // Size exceeds that of any encoding
	if spare < 0 {
		spare = s.limits.PacketBytesMax - packet.Size(s.limits.Version, &p)
	}

	if spare < 0 || (again == nil && m.Expired(now)) {
		s.Skip()
		return dst, false
	}

	if spare >= 8 { // the alias takes 3 bytes, and may lengthen the packet's two length fields
		s.alias(&p)
	}
	if again != nil {
		p.ID = again.ID
		p.Dup = true
		s.markResent(again)
	} else {
		p.ID = s.beginFlight(s.pop())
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

// beginFlight notes that a delivery is being sent, and returns its packet id.
func (s *Session) beginFlight(d Delivery) uint16 {
	if d.QoS == 0 {
		if d.Settle != nil {
			d.Settle(true)
		}
		return 0
	}

	for s.lastID++; s.lastID == 0 || s.find(s.lastID) >= 0; {
		s.lastID++
	}
	s.flights = append(s.flights, flight{
		Sent: Sent{Position: d.Message.Position, ID: s.lastID, QoS: d.QoS, Retain: d.Retain, SubscriptionIDs: d.SubscriptionIDs},
		size: d.Message.Size, settle: d.Settle,
	})

	s.sentBytes += d.Message.Size
	s.sentIDs += len(d.SubscriptionIDs)
	if d.Settle != nil {
		s.sharedBytes += d.Message.Size
	}

	if d.QoS == 2 {
		s.unsaved = true
		s.usedQoS2 = true
	}
	return s.lastID
}

func (s *Session) find(id uint16) int {
	for i := range s.flights {
		if s.flights[i].ID == id {
			return i
		}
	}
	return -1
}

// markResent notes that a flight no longer needs a retransmission.
func (s *Session) markResent(f *flight) {
	if f.mustResend {
		f.mustResend = false
		f.again = nil
		s.next = Delivery{}
		s.resends--
		s.resendBytes -= f.size
	}
}

// endFlight removes a delivery from those that await an acknowledgement.
func (s *Session) endFlight(i int) {
	f := &s.flights[i]
	s.markResent(f)
	s.sentBytes -= f.size
	s.sentIDs -= len(f.SubscriptionIDs)
	if f.settle != nil {
		s.sharedBytes -= f.size
		f.settle(true)
	}
	if i == 0 && len(s.flights) > 1 { // the usual case, in constant time
		*f, s.flights = flight{}, s.flights[1:]
	} else {
		s.flights = slices.Delete(s.flights, i, i+1)
	}
}

// Puback ends a delivery of QoS 1. Like Pubcomp it ignores an id that awaits no such packet.
func (s *Session) Puback(id uint16) {
	if i := s.find(id); i >= 0 && s.flights[i].QoS == 1 {
		s.endFlight(i)
	}
}

// Pubrec responds to the PUBREC of a QoS 2 delivery with PUBREL, or ends the delivery if the client has refused it.
func (s *Session) Pubrec(id uint16, code packet.ReasonCode) {
	switch i := s.find(id); {
	case i < 0 || s.flights[i].QoS != 2:
		if !code.Failed() {
			s.Reply(&packet.Pubrel{ID: id, Code: packet.PacketIdentifierNotFound})
		}
	case code.Failed():
		s.endFlight(i)
	default:
		s.flights[i].Released = true
		s.markResent(&s.flights[i])
		s.ReplySaved(&packet.Pubrel{ID: id})
	}
}

// Pubcomp ends a delivery of QoS 2.
func (s *Session) Pubcomp(id uint16) {
	if i := s.find(id); i >= 0 && s.flights[i].Released {
		s.endFlight(i)
	}
}

// Received reports whether a publication of QoS 2 with this id awaits PUBREL. If the record may not be written yet,
// Received also returns its sequence id.
func (s *Session) Received(id uint16) (_ *SequenceID, open bool) {
	sequenceID, open := s.received[id]
	return sequenceID, open
}

// ReceivedCount returns how many publications await PUBREL.
func (s *Session) ReceivedCount() int { return len(s.received) }

// Receive notes a publication of QoS 2. The sequence id is nil once the record is in its log.
func (s *Session) Receive(id uint16, sequenceID *SequenceID) {
	if s.received == nil {
		s.received = map[uint16]*SequenceID{}
	}
	s.received[id] = sequenceID
	s.usedQoS2 = true
}

// Forget frees the id of a publication of QoS 2. The client may reuse the id after the next reply, so that reply must
// wait until the session is saved.
func (s *Session) Forget(id uint16) {
	delete(s.received, id)
	s.unsaved = true
}

// Pubrel ends a publication of QoS 2.
func (s *Session) Pubrel(id uint16) {
	reply := packet.Pubcomp{ID: id, Code: packet.PacketIdentifierNotFound}
	if _, open := s.received[id]; open {
		reply.Code = packet.Success
		s.Forget(id)
	}
	s.Reply(&reply)
}

// Reply queues a packet other than a PUBLISH.
func (s *Session) Reply(p packet.Packet) { s.replies = packet.Append(s.replies, s.limits.Version, p) }

// ReplySaved queues a packet that must not leave before the session is saved.
func (s *Session) ReplySaved(p packet.Packet) {
	s.Reply(p)
	s.unsaved = true
}

// ReplyBytes returns the size of the queued replies.
func (s *Session) ReplyBytes() int { return len(s.replies) }

// SendableReplies returns the queued replies, unless they must wait for a save.
func (s *Session) SendableReplies() []byte {
	if s.unsaved {
		return nil
	}
	return s.replies
}

// DropReplies removes the first n bytes of SendableReplies, which the caller has written.
func (s *Session) DropReplies(n int) { s.replies = slices.Delete(s.replies, 0, n) }

// Drain appends the queued replies to dst, and the PUBREL packets of an earlier connection whose turn has come.
func (s *Session) Drain(dst []byte) []byte {
	for f := s.firstToResend(); f != nil && f.Released; f = s.firstToResend() {
		s.markResent(f)
		s.ReplySaved(&packet.Pubrel{ID: f.ID})
	}
	dst = append(dst, s.replies...)
	s.replies = s.replies[:0]
	if cap(s.replies) > 1024 {
		s.replies = nil
	}
	return dst
}

// TakeUnsaved reports whether the output since the last call must wait for a save. The caller drains first.
func (s *Session) TakeUnsaved() bool {
	unsaved := s.unsaved
	s.unsaved = false
	return unsaved
}

// Exchanging reports whether the session awaits a packet from the client: PUBACK, PUBREC, PUBREL or PUBCOMP.
func (s *Session) Exchanging() bool { return len(s.flights)+len(s.received) > 0 }

// Idle reports whether there is nothing to send at the moment.
func (s *Session) Idle() bool {
	if len(s.replies) > 0 || s.resends > 0 {
		return false
	}
	return s.RetainedDue() == nil && s.Next() == nil
}
