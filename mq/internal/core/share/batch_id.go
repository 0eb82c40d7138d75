package share

import "github.com/vivarium-go/vivarium/mq/internal/protocol/batch"

// BatchID names a batch that a broker writes, so that its partition takes it once however many leaders send it. The
// sender saves the batch id with the list of the batch's records before the first attempt, and counts batch ids up from
// a random one. The zero value is none.
//
// The batch travels as the first one of an epoch of an idempotent producer. Any release therefore recognizes a copy,
// refuses it once a later batch id of the same sender has come, and accepts a gap between batch ids.
type BatchID int64

// epochBits of a batch id are the epoch; the others choose the producer id.
const epochBits = 14

// FirstProducerID is the lowest producer id that a batch id yields. Clients are given lower ones.
const FirstProducerID = 1 << 62

// FirstBatchID derives a sender's first batch id from a random number.
func FirstBatchID(random uint64) BatchID { return BatchID(random>>3) + 1 }

// Skip returns a later batch id with a different producer id.
func (t BatchID) Skip() BatchID { return t + 1<<epochBits }

// Spec returns the producer id, epoch and sequence of the batch. Each stream, numbered from 0, has its own producer id,
// so batches of different streams may overtake each other.
func (t BatchID) Spec(stream int32) batch.Spec {
	s := batch.NewSpec()
	s.ProducerID = FirstProducerID | (int64(t)>>epochBits ^ int64(stream)<<31)
	s.ProducerEpoch = int16(t % (1 << epochBits))
	s.BaseSequence = 0
	return s
}
