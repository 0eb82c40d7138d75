package partition

import (
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

var (
	// ErrClosed is returned by every call after Close, Abort or Delete.
	ErrClosed = errors.New("partition: closed")
	// ErrCorrupt says that the log's content or a file beside it is invalid. Damage that the wal itself finds is
	// wal.ErrCorrupt.
	ErrCorrupt = errors.New("partition: corrupt log")
	// ErrTopicID says that the directory holds another topic's partition. It must not be deleted.
	ErrTopicID = errors.New("partition: directory belongs to another topic")
	// ErrFencedEpoch says that the call carries another leader epoch than the
	// partition's, or that the partition does not lead (or follow) in it.
	ErrFencedEpoch = errors.New("partition: leader epoch is not the current one")
	// ErrOffsetOutOfRange says that an offset is below the log start or above
	// the log end.
	ErrOffsetOutOfRange = errors.New("partition: offset out of range")
	// ErrOffsetOrder says that batches for a follower lie below its log's end.
	ErrOffsetOrder = errors.New("partition: batch below the log's end")
	// ErrMessageTooLarge says that a batch is longer than MaxMessageBytes.
	ErrMessageTooLarge = errors.New("partition: batch too large")
	// ErrInvalidRecord says that a producer may not send such a batch.
	ErrInvalidRecord = errors.New("partition: invalid record batch")
	// ErrInvalidTimestamp says that a batch's time is too far from the broker's.
	ErrInvalidTimestamp = errors.New("partition: timestamp out of range")
	// ErrUnsupportedCodec says that the batch's codec is none of the protocol's.
	ErrUnsupportedCodec = errors.New("partition: unsupported compression codec")
	// ErrUnsupportedMagic says that a batch is not of format version 2.
	ErrUnsupportedMagic = batch.ErrMagic
	// ErrOutOfOrderSequence says that a producer's sequence has a gap.
	ErrOutOfOrderSequence = errors.New("partition: out of order sequence")
	// ErrInvalidProducerEpoch says that a newer epoch of the producer was seen.
	ErrInvalidProducerEpoch = errors.New("partition: producer epoch is fenced")
	// ErrTxnState says that a batch does not belong to its producer's current transaction.
	ErrTxnState = errors.New("partition: no such transaction")
	// ErrCoordinatorFenced says that a marker is an old coordinator's.
	ErrCoordinatorFenced = errors.New("partition: transaction coordinator is fenced")
)

// RecordsError names the records for which a batch is refused.
type RecordsError struct {
	Records []int32 // their indexes in the batch
	Err     error
}

func (e *RecordsError) Error() string { return e.Err.Error() }
func (e *RecordsError) Unwrap() error { return e.Err }
