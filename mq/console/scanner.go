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

// fetchedRecord is a record of a fetched batch, with which it shares memory.
type fetchedRecord struct {
	batch.Record
	partition   int32
	transaction string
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

// read calls take for the records from an offset to p.End, until take refuses one or the scanner is exhausted. It
// returns the offset to go on from.
func (s *scanner) read(ctx context.Context, p *partition, from int64, take func(*fetchedRecord) bool) (int64, error) {
	for more := true; more && from < int64(p.End) && !s.exhausted(ctx); {
		got, err := s.fetch(ctx, p, from, true)
		if err == nil && from >= got.LastStableOffset { // only an uncommitted read returns these records
			got, err = s.fetch(ctx, p, from, false)
		}
		before := from
		if err == nil {
			more, err = s.walk(got, &from, int64(p.End), take)
		}
		if err != nil {
			return from, fmt.Errorf("partition %d, offset %d: %w", p.Partition, from, err)
		}
		if more && from == before { // compaction has left nothing up to the end
			return int64(p.End), nil
		}
	}
	return from, nil
}

// fetch asks the leader. Only a response for readers of committed records lists the aborted transactions.
func (s *scanner) fetch(ctx context.Context, p *partition, from int64, committed bool) (*kmsg.FetchResponseTopicPartition, error) {
	asked := kmsg.NewFetchRequestTopicPartition()
	asked.Partition = p.Partition
	asked.FetchOffset = from
	asked.PartitionMaxBytes = s.fetchBytes
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.ReplicaID, req.MaxBytes, req.IsolationLevel = 10, -1, s.fetchBytes, int8(boolToInt(committed))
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

// walk calls take for the records of one response from *next up to end, and advances *next. It reports whether to fetch
// more.
func (s *scanner) walk(got *kmsg.FetchResponseTopicPartition, next *int64, end int64, take func(*fetchedRecord) bool) (bool, error) {
	for rest := got.RecordBatches; *next < end && s.bytesLeft > 0; {
		h, b, after, err := batch.Cut(rest)
		if errors.Is(err, batch.ErrPartial) {
			break
		}
		var section []byte
		if err == nil {
			section, err = unpack(&h, b)
		}
		if err != nil {
			return false, err
		}
		rest = after
		s.bytesLeft = s.bytesLeft - batch.HeaderLen - len(section)
		r := fetchedRecord{partition: got.Partition, transaction: transactionState(got, &h)}
		records := batch.NewReader(h, section)
		for !h.IsControl() && records.Next() {
			r.Record = records.Record()
			if r.Offset < *next || r.Offset >= end {
				continue
			}
			if h.IsLogAppendTime() {
				r.Timestamp = h.MaxTimestamp
			}
			if !take(&r) {
				return false, nil
			}
			*next, s.scanned = r.Offset+1, s.scanned+1
		}
		if err := records.Err(); err != nil {
			return false, err
		}
		*next = max(*next, min(h.NextOffset(), end))
	}
	return s.bytesLeft > 0, nil
}

func unpack(h *batch.Header, b []byte) ([]byte, error) {
	if err := h.VerifyCRC(b); err != nil || h.Codec() == batch.None {
		return batch.Section(b), err
	}
	return codec.Decompress(nil, batch.Section(b), h.Codec(), batchBytesMax)
}

// transactionState returns the transaction state of a batch. For a transaction marker it removes that transaction from
// the response's list of aborted transactions.
func transactionState(got *kmsg.FetchResponseTopicPartition, h *batch.Header) string {
	covers := func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return a.ProducerID == h.ProducerID && a.FirstOffset <= h.LastOffset()
	}
	switch {
	case h.IsControl():
		got.AbortedTransactions = slices.DeleteFunc(got.AbortedTransactions, covers)
	case got.LastStableOffset >= 0 && h.BaseOffset >= got.LastStableOffset:
		return undecided
	case h.IsTransactional() && slices.ContainsFunc(got.AbortedTransactions, covers):
		return aborted
	}
	return ""
}

// isThrottled reports whether a quota has left the response for one partition without records.
func isThrottled(resp *kmsg.FetchResponse) bool {
	return resp.ThrottleMillis > 0 && len(resp.Topics[0].Partitions[0].RecordBatches) == 0
}
