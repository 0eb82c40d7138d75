package share

import "github.com/vivarium-go/vivarium/mq/internal/protocol/batch"

// BatchID prevents duplicates when a broker itself produces a batch, of dead letters or of delayed messages that are
// due. The sender is a partition's leader. It may crash after the write, and its successor then sends the batch again.
// So the sender saves a batch id with the list of the batch's records before the first attempt, and the successor uses
// the same id. A sender counts its ids up from a random one. The zero value is none.
//
// The destination needs only Kafka's rules for idempotent producers. The id's high bits become the producer id, its low
// bits the producer epoch, and the sequence is always 0. After the batch with epoch 7, the destination handles:
//
//	epoch 7       as a retry, which it does not append again
//	epoch 6       as a fenced producer, which it refuses
//	epoch 8 or 9  as a new epoch, which it appends; so ids may have gaps
type BatchID int64

// epochBits is the number of low bits of a batch id that are the producer epoch.
const epochBits = 14

// FirstProducerID is the lowest producer id that a batch id yields. Clients are given lower ones.
const FirstProducerID = 1 << 62

// FirstBatchID derives a sender's first batch id from a random number. The id is positive, and at most 2^61, so that
// counting up does not overflow.
func FirstBatchID(random uint64) BatchID { return BatchID(random>>3) + 1 }

// Skip returns a later batch id with a different producer id.
func (t BatchID) Skip() BatchID { return t + 1<<epochBits }

// Spec returns the producer id, epoch and sequence of the batch. stream is mixed into the producer id, so that a batch
// never fences one of another stream. Delayed messages use their destination's partition number, and dead letters 0.
func (t BatchID) Spec(stream int32) batch.Spec {
	s := batch.NewSpec()
	s.ProducerID = FirstProducerID | (int64(t)>>epochBits ^ int64(stream)<<31)
	s.ProducerEpoch = int16(t % (1 << epochBits))
	s.BaseSequence = 0
	return s
}
