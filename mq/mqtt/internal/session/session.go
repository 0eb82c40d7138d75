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

// Messages are records in Kafka partitions, and a stored session has only their positions. The caller reads the
// partitions, and offers the session each message that matches a subscription. A flight is a delivery of QoS 1 or 2
// that the client has not fully acknowledged. It is Released once PUBREC has come, so that only PUBREL is left to
// repeat.

const (
	// sentBytesMax bounds the messages in flight, which a resumption reads into memory.
	sentBytesMax = 4 << 20
	// aliasesMax and aliasBytesMax bound the topics that get an alias.
	aliasesMax, aliasBytesMax = 32, 256
	// These are the memory for a flight, and for each subscription identifier of a delivery.
	flightBytes, subIDBytes = 128, 4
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

// The arguments of Delivery.Settle.
const asFinished, forAnotherClient = true, false

// Size estimates the memory for the delivery and its message.
func (d *Delivery) Size() int { return d.Message.Size + subIDBytes*len(d.SubscriptionIDs) }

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

// Session is the session of a connected client. It is not safe for concurrent use.
type Session struct {
	// Paused stops the sending of new messages. Replies and retransmissions are still sent.
	Paused bool
	// RetainedPaused stops the sending of retained messages. Other messages may overtake them.
	RetainedPaused bool
	// Offered holds the offsets below which every matching message has been offered. The caller must keep it current
	// while AwaitsRetained is true.
	Offered Offsets

	limits Limits

	// The subscriptions (subscriptions.go).
	subs        map[string]*Subscription // by filter
	plain       []*Subscription          // the cached result of PlainSubscriptions, or nil
	filterBytes int                      // the stored size of the filters
	startBytes  int                      // the stored size of their start offsets, at most
	subsChanged bool                     // since the last Snapshot

	lastStartEpochs OffsetEpochs // the last that startBytes has counted (start_epochs.go)

	// The retained messages for new subscriptions (retained.go).
	awaiting  []*Subscription // subscriptions that await retained messages; any but the first may be unsubscribed
	retained  []*Message      // the retained messages for awaiting[0], after Supply
	overtaken bool            // a newer publication with the retain flag was sent ahead of them

	// The messages that wait to be sent (deliver.go).
	queue       []Delivery // the entries before head have been sent
	head        int
	queuedBytes int
	stuckAt     Position          // the queue's first message at the last call of Stuck
	builtByNext Delivery          // the retransmission or retained message that Next returned
	aliases     map[string]uint16 // by topic

	// The open exchanges of QoS 1 and 2 (exchanges.go).
	flights      []flight               // to the client, in the order of sending
	sentBytes    int                    // the size of the messages in flights
	sharedBytes  int                    // the part of sentBytes for shared subscriptions, whose messages stay in memory
	resendBytes  int                    // the part of sentBytes that awaits its retransmission
	resends      int                    // how many flights await their retransmission
	sentSubIDs   int                    // the number of subscription identifiers in flights
	lastPacketID uint16                 // the packet id of the latest flight
	received     map[uint16]*SequenceID // from the client, as in State.Received
	usedQoS2     bool                   // in either direction, on this connection

	replies []byte // encoded packets other than PUBLISH that wait to be sent
	unsaved bool   // the pending output must not be written before the session is saved
}

// Resume builds a session from a stored state, which is empty for a new session. messages has the messages of
// state.Sent that are still in their logs.
func Resume(state *State, messages map[Position]*Message, limits Limits) *Session {
	s := &Session{limits: limits, lastPacketID: state.LastID, received: maps.Clone(state.Received)}
	for _, sub := range state.Subscriptions {
		s.Subscribe(&sub)
	}
	for _, sent := range state.Sent {
		f := flight{Sent: sent, mustResend: true}
		switch m := messages[sent.Position]; {
		case m != nil && !sent.Released && !sent.Epoch.Precedes(m.Epoch): // a later record may have a lost one's offset
			f.message = m
			f.size = m.Size
		case sent.QoS == 2: // the client may hold the id, and only PUBREL frees it
			f.Released = true
		default: // the log has deleted or lost this message of QoS 1
			continue
		}
		s.flights = append(s.flights, f)
		s.sentBytes += f.size
		s.sentSubIDs += len(f.SubscriptionIDs)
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
		if state.hasPassedStart(sub) {
			stored.From = nil
			stored.FromEpochs = nil
		}
		s.startBytes += stored.StartSize()
		state.Subscriptions = append(state.Subscriptions, stored)
	}
	s.subsChanged = false

	state.listStartEpochs()
	for _, epochs := range state.StartEpochs {
		s.startBytes += epochs.storedSize()
	}
	s.lastStartEpochs = nil
}

// SnapshotProgress is Snapshot without the subscriptions.
func (s *Session) SnapshotProgress(state *State, offered Offsets) {
	// The queue is not stored. The offsets go back to its messages instead, so that they are offered again.
	for _, d := range s.queue[s.head:] {
		if d.Settle == nil {
			offered.rewindTo(d.Message.Position)
		}
	}
	state.Next = offered
	state.LastID = s.lastPacketID
	state.Received = maps.Clone(s.received)
	for _, f := range s.flights {
		if f.settle == nil { // deliveries of shared subscriptions are not stored
			state.Sent = append(state.Sent, f.Sent)
		}
	}
}

// HeldBytes estimates the memory that the session would free if its client took all messages and ended all exchanges.
func (s *Session) HeldBytes() int {
	const pointerBytes, receivedBytes = 8, 32
	messages := s.queuedBytes + s.resendBytes + s.sharedBytes + pointerBytes*cap(s.retained)
	exchanges := flightBytes*len(s.flights) + subIDBytes*s.sentSubIDs + receivedBytes*len(s.received)
	return messages + exchanges + len(s.replies)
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
		s.clearMustResend(f)
		s.ReplySaved(&packet.Pubrel{ID: f.ID})
	}
	dst = append(dst, s.replies...)
	s.replies = s.replies[:0]
	if cap(s.replies) > 1024 { // an idle session keeps no large buffer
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

// Idle reports whether there is nothing to send at the moment.
func (s *Session) Idle() bool {
	if len(s.replies) > 0 || s.resends > 0 {
		return false
	}
	return s.RetainedDue() == nil && s.Next() == nil
}
