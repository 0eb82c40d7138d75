package kafkacli

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// batchBytesMax bounds a batch in a file, and what it decompresses to.
const batchBytesMax = 128 << 20

// The attributes of a batch.
const (
	codecBits        = 7
	logAppendTimeBit = 1 << 3
	transactionalBit = 1 << 4
	controlBit       = 1 << 5
	deleteHorizonBit = 1 << 6
)

// checksumStart is the first byte of a batch that its checksum covers.
const checksumStart = 21

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// batchPrefixLen is the length of a batch's first two fields: its offset, and the length of the rest.
const batchPrefixLen = 12

// eachBatch calls f with each record batch in the first size bytes of in, and ignores an incomplete last one. The slice
// is valid only during the call.
func eachBatch(in io.Reader, size int64, f func([]byte) error) error {
	r := bufio.NewReaderSize(in, 64<<10)
	var b []byte
	for left := size; left >= batchPrefixLen; left -= int64(len(b)) {
		prefix, err := r.Peek(batchPrefixLen)
		if err != nil {
			return err
		}

		n := batchPrefixLen + int64(binary.BigEndian.Uint32(prefix[8:]))
		if n > left {
			break
		}
		if n > batchBytesMax {
			return fmt.Errorf("position %d: a batch of %d bytes, more than %d", size-left, n, batchBytesMax)
		}

		b = slices.Grow(b[:0], int(n))[:n]
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		if err := f(b); err != nil {
			return err
		}
	}
	return nil
}

// sequenceAt returns the producer's sequence number of the record at offset, or -1 if the batch has none. Sequence
// numbers wrap around at 31 bits.
func sequenceAt(h *kmsg.RecordBatch, offset int64) int64 {
	if h.FirstSequence < 0 {
		return -1
	}
	return (int64(h.FirstSequence) + offset - h.FirstOffset) & math.MaxInt32
}

// readBatchHeader returns a batch's header and last offset. position is the batch's place in its file, for the error.
func readBatchHeader(b []byte, position int64) (h kmsg.RecordBatch, last int64, _ error) {
	if err := h.ReadFrom(b); err != nil || h.Magic != 2 {
		return h, 0, fmt.Errorf("position %d: no record batch of format 2, which brokers write since Kafka 0.11", position)
	}
	return h, h.FirstOffset + int64(h.LastOffsetDelta), nil
}

// eachRecord calls f with the records of the whole batches in b, apart from the markers of transactions.
func eachRecord(b []byte, f func(*mq.Record) error) error {
	return eachBatch(bytes.NewReader(b), int64(len(b)), func(b []byte) error {
		h, _, err := readBatchHeader(b, 0)
		if err != nil || h.Attributes&controlBit != 0 {
			return err
		}
		if uint32(h.CRC) != crc32.Checksum(b[checksumStart:], castagnoli) {
			return fmt.Errorf("the batch at offset %d: %w", h.FirstOffset, mq.ErrCorruptMessage)
		}
		records, err := mq.DecodeBatch(b, batchBytesMax)
		if err != nil {
			return err
		}
		for i := range records {
			if err := f(&records[i]); err != nil {
				return err
			}
		}
		return nil
	})
}
