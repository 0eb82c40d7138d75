package share

import "github.com/vivarium-go/vivarium/mq/internal/protocol/batch"

// Ticket names a batch that a broker writes, so that its partition takes it once however many leaders send it. The
// sender saves the ticket with the list of the batch's records before the first attempt, and counts tickets up from a
// random one. The zero value is none.
//
// The batch travels as the first one of an epoch of an idempotent producer. Any release therefore recognizes a copy,
// refuses it once a later ticket of the same sender has come, and accepts a gap between tickets.
type Ticket int64

// epochBits of a ticket are the epoch; the others choose the producer id.
const epochBits = 14

// FirstProducerID is the lowest producer id that a ticket yields. Clients are given lower ones.
const FirstProducerID = 1 << 62

// FirstTicket derives a sender's first ticket from a random number.
func FirstTicket(random uint64) Ticket { return Ticket(random>>3) + 1 }

// Skip returns a later ticket with a different producer id.
func (t Ticket) Skip() Ticket { return t + 1<<epochBits }

// Spec returns the producer id, epoch and sequence of the batch. Each stream, numbered from 0, has its own producer id,
// so batches of different streams may overtake each other.
func (t Ticket) Spec(stream int32) batch.Spec {
	s := batch.NewSpec()
	s.ProducerID, s.ProducerEpoch, s.BaseSequence = FirstProducerID|(int64(t)>>epochBits^int64(stream)<<31), int16(t%(1<<epochBits)), 0
	return s
}
