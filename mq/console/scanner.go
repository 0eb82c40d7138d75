package console

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// batchBytesMax bounds a batch after decompression, as brokers do.
const batchBytesMax = 64 << 20

// These are the transaction states of a record that not every consumer sees.
const (
	aborted   = "aborted"
	undecided = "undecided" // at or above the last stable offset
)

// These are Kafka's isolation levels of a fetch.
const (
	readUncommitted int8 = 0
	readCommitted   int8 = 1
)

// fetchedRecord is a record of a fetched batch, with which it shares memory.
type fetchedRecord struct {
	batch.Record
	partition   int32
	transaction string // aborted, undecided, or "" for a record that every consumer sees
}

// scanner reads ranges of partitions within a budget. Unlike a Consumer it reads nothing ahead, waits for nothing, and
// shows aborted records as such.
type scanner struct {
	client     *mq.Client
	fetchBytes int32
	bytesLeft  int // bytes after decompression; the batch that overdraws it is still read
	scanned    int // records
}

func (s *scanner) exhausted(ctx context.Context) bool { return s.bytesLeft <= 0 || ctx.Err() != nil }

// read calls take for the records from an offset up to p.End, until take returns false or the scanner is exhausted. It
// returns the offset from which a later read continues. That read repeats the record for which take returned false.
func (s *scanner) read(ctx context.Context, p *partition, from int64, take func(*fetchedRecord) bool) (int64, error) {
	end := int64(p.End)
	for from < end && !s.exhausted(ctx) {
		got, err := s.fetch(ctx, p, from)
		if err != nil {
			return from, scanError(p, from, err)
		}
		next, more, err := s.walk(got, from, end, take)
		if err != nil {
			return next, scanError(p, next, err)
		}
		if !more {
			return next, nil
		}
		if next == from { // compaction has left nothing up to the end
			return end, nil
		}
		from = next
	}
	return from, nil
}

func scanError(p *partition, offset int64, err error) error {
	return fmt.Errorf("partition %d, offset %d: %w", p.Partition, offset, err)
}

// fetch gets batches from the leader. It tries readCommitted first, because only that response lists the aborted
// transactions. From the last stable offset on, only readUncommitted returns records.
func (s *scanner) fetch(ctx context.Context, p *partition, from int64) (*kmsg.FetchResponseTopicPartition, error) {
	got, err := s.sendFetch(ctx, p, from, readCommitted)
	if err != nil {
		return nil, err
	}
	if from < got.LastStableOffset {
		return got, nil
	}
	return s.sendFetch(ctx, p, from, readUncommitted)
}

func (s *scanner) sendFetch(ctx context.Context, p *partition, from int64, isolation int8) (*kmsg.FetchResponseTopicPartition, error) {
	asked := kmsg.NewFetchRequestTopicPartition()
	asked.Partition = p.Partition
	asked.FetchOffset = from
	asked.PartitionMaxBytes = s.fetchBytes
	req := kmsg.NewPtrFetchRequest()
	req.Version = 10
	req.ReplicaID = -1
	req.MaxBytes = s.fetchBytes
	req.IsolationLevel = isolation
	req.Topics = []kmsg.FetchRequestTopic{{Topic: p.Topic, Partitions: []kmsg.FetchRequestTopicPartition{asked}}}
	resp, err := requestOnce[*kmsg.FetchResponse](ctx, s.client, p.Leader, req)
	switch {
	case err != nil:
		return nil, err
	case resp.ErrorCode != 0:
		return nil, mq.Error(resp.ErrorCode)
	case len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1, isThrottled(resp):
		return nil, errors.New("the leader holds the records back: the console may be over its quota")
	}
	got := &resp.Topics[0].Partitions[0]
	return got, codeError(got.ErrorCode)
}

// walk calls take for the records of one response whose offsets are in [from, end). It returns the first offset that it
// has not consumed. more is false if take has returned false, or if the budget is spent.
func (s *scanner) walk(got *kmsg.FetchResponseTopicPartition, from, end int64, take func(*fetchedRecord) bool) (next int64, more bool, _ error) {
	next = from
	for rest := got.RecordBatches; next < end && s.bytesLeft > 0; {
		header, encoded, after, err := batch.Cut(rest)
		if errors.Is(err, batch.ErrPartial) { // the response has no further whole batch
			break
		}
		if err != nil {
			return next, false, err
		}
		section, err := unpack(&header, encoded)
		if err != nil {
			return next, false, err
		}
		rest = after
		s.bytesLeft -= batch.HeaderLen + len(section)

		if header.IsControl() { // a marker ends its transaction, so the producer's later batches are no part of it
			got.AbortedTransactions = slices.DeleteFunc(got.AbortedTransactions, includesBatch(&header))
		}
		r := fetchedRecord{partition: got.Partition, transaction: transactionState(got, &header)}
		records := batch.NewReader(header, section)
		for !header.IsControl() && records.Next() {
			r.Record = records.Record()
			if r.Offset < next || r.Offset >= end {
				continue
			}
			if header.IsLogAppendTime() {
				r.Timestamp = header.MaxTimestamp
			}
			if !take(&r) {
				return next, false, nil
			}
			next = r.Offset + 1
			s.scanned++
		}
		if err := records.Err(); err != nil {
			return next, false, err
		}
		next = max(next, min(header.NextOffset(), end)) // skips a marker, or records that compaction has removed
	}
	return next, s.bytesLeft > 0, nil
}

// unpack verifies a batch's checksum, and returns the bytes of its records, decompressed.
func unpack(h *batch.Header, b []byte) ([]byte, error) {
	if err := h.VerifyCRC(b); err != nil {
		return nil, err
	}
	if h.Codec() == batch.None {
		return batch.Section(b), nil
	}
	return codec.Decompress(nil, batch.Section(b), h.Codec(), batchBytesMax)
}

// transactionState returns fetchedRecord.transaction for the records of a batch.
func transactionState(got *kmsg.FetchResponseTopicPartition, h *batch.Header) string {
	switch {
	case got.LastStableOffset >= 0 && h.BaseOffset >= got.LastStableOffset:
		return undecided
	case h.IsTransactional() && slices.ContainsFunc(got.AbortedTransactions, includesBatch(h)):
		return aborted
	}
	return ""
}

// includesBatch returns a test for whether an aborted transaction that has not ended yet includes a batch.
func includesBatch(h *batch.Header) func(kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
	return func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return a.ProducerID == h.ProducerID && a.FirstOffset <= h.LastOffset()
	}
}

// isThrottled reports whether a quota has left the response for one partition without records.
func isThrottled(resp *kmsg.FetchResponse) bool {
	return resp.ThrottleMillis > 0 && len(resp.Topics[0].Partitions[0].RecordBatches) == 0
}
