package session

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// An exchange is the sequence of packets that transfers one message, under one packet id:
//
//	QoS 1: PUBLISH, PUBACK
//	QoS 2: PUBLISH, PUBREC, PUBREL, PUBCOMP
//
// A session tracks its deliveries to the client in flights, and the client's publications of QoS 2 in received.
//
// QoS 2 must stay exactly-once if the client resumes at another gateway. So its steps set unsaved, which holds the
// output back until the session is saved. A SequenceID is a record's place in an idempotent producer's sequence: the
// brokers append the record once, whichever gateway sends it.

// flight is an unacknowledged delivery: its stored Sent, and the state that only this connection has.
type flight struct {
	Sent
	size       int
	settle     func(finished bool) // only for a shared subscription
	mustResend bool                // sent on an earlier connection, and not yet on this one
	message    *Message            // the message to retransmit; nil if only PUBREL must be repeated
}

// beginFlight notes that a delivery is being sent, and returns its packet id.
func (s *Session) beginFlight(d Delivery) uint16 {
	if d.QoS == 0 {
		if d.Settle != nil {
			d.Settle(asFinished)
		}
		return 0
	}

	s.lastPacketID++
	for s.lastPacketID == 0 || s.flightIndex(s.lastPacketID) >= 0 { // 0 is no valid packet id
		s.lastPacketID++
	}
	s.flights = append(s.flights, flight{
		Position: d.Message.Position, Epoch: wire.EpochOf(d.Message.Epoch),
		ID: s.lastPacketID, QoS: d.QoS, Retain: d.Retain, SubscriptionIDs: d.SubscriptionIDs,
		size: d.Message.Size, settle: d.Settle,
	})

	s.sentBytes += d.Message.Size
	s.sentSubIDs += len(d.SubscriptionIDs)
	if d.Settle != nil {
		s.sharedBytes += d.Message.Size
	}

	if d.QoS == 2 {
		s.unsaved = true
		s.usedQoS2 = true
	}
	return s.lastPacketID
}

// flightIndex returns the index of the flight with a packet id, or -1.
func (s *Session) flightIndex(id uint16) int {
	for i := range s.flights {
		if s.flights[i].ID == id {
			return i
		}
	}
	return -1
}

func (s *Session) firstToResend() *flight {
	if s.resends == 0 {
		return nil
	}
	return &s.flights[slices.IndexFunc(s.flights, func(f flight) bool { return f.mustResend })]
}

// clearMustResend notes that a flight no longer needs a retransmission.
func (s *Session) clearMustResend(f *flight) {
	if f.mustResend {
		f.mustResend = false
		f.message = nil
		s.builtByNext = Delivery{} // what Next has returned may be this retransmission
		s.resends--
		s.resendBytes -= f.size
	}
}

// endFlight removes a delivery from those that await an acknowledgement.
func (s *Session) endFlight(i int) {
	f := &s.flights[i]
	s.clearMustResend(f)
	s.sentBytes -= f.size
	s.sentSubIDs -= len(f.SubscriptionIDs)
	if f.settle != nil {
		s.sharedBytes -= f.size
		f.settle(asFinished)
	}
	if i == 0 && len(s.flights) > 1 { // the usual case, in constant time
		*f = flight{}
		s.flights = s.flights[1:]
	} else {
		s.flights = slices.Delete(s.flights, i, i+1)
	}
}

// Puback ends a delivery of QoS 1. Like Pubcomp it ignores an id that awaits no such packet.
func (s *Session) Puback(id uint16) {
	if i := s.flightIndex(id); i >= 0 && s.flights[i].QoS == 1 {
		s.endFlight(i)
	}
}

// Pubrec responds to the PUBREC of a QoS 2 delivery with PUBREL, or ends the delivery if the client has refused it.
func (s *Session) Pubrec(id uint16, code packet.ReasonCode) {
	i := s.flightIndex(id)
	known := i >= 0 && s.flights[i].QoS == 2
	switch {
	case !known:
		if !code.Failed() {
			s.Reply(&packet.Pubrel{ID: id, Code: packet.PacketIdentifierNotFound})
		}
	case code.Failed():
		s.endFlight(i)
	default:
		s.flights[i].Released = true
		s.clearMustResend(&s.flights[i])
		s.ReplySaved(&packet.Pubrel{ID: id})
	}
}

// Pubcomp ends a delivery of QoS 2.
func (s *Session) Pubcomp(id uint16) {
	if i := s.flightIndex(id); i >= 0 && s.flights[i].Released {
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

// Exchanging reports whether the session awaits a packet from the client: PUBACK, PUBREC, PUBREL or PUBCOMP.
func (s *Session) Exchanging() bool { return len(s.flights)+len(s.received) > 0 }
