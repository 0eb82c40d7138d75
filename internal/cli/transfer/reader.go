package transfer

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

const (
	// A chunk of records ends at this size, or after this time. A record counts recordOverhead bytes more than it
	// holds.
	chunkBytes     = 8 << 20
	chunkTime      = 100 * time.Millisecond
	recordOverhead = 128
	// fetchWait is short, since a fetch that waits at a partition's end holds up the next reader's.
	fetchWait = 20 * time.Millisecond
)

// reader reads the committed records of some spans. It may return records after their ends.
type reader struct {
	*mq.Consumer
	left  map[mq.TopicPartition]span // what has not been read
	chunk []*mq.Record
}

// newReader returns a reader that owns the map spans, and changes it.
func newReader(cluster *mq.Client, spans map[mq.TopicPartition]span) (*reader, error) {
	starts := map[mq.TopicPartition]int64{}
	for tp, s := range spans {
		starts[tp] = s.from
	}
	c, err := cluster.NewConsumer(mq.ConsumerConfig{Partitions: starts, Isolation: mq.ReadCommitted, AutoOffsetReset: mq.ResetNone, FetchWaitMax: fetchWait})
	return &reader{Consumer: c, left: spans}, err
}

func partitionOf(r *mq.Record) mq.TopicPartition {
	return mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
}

// read returns the next records, valid until the next call, and how many offsets of the spans it has passed. Both may
// be none.
func (r *reader) read(ctx context.Context) (records []*mq.Record, passed int64, err error) {
	soon, cancel := context.WithTimeout(ctx, chunkTime)
	defer cancel()
	clear(r.chunk)
	r.chunk = r.chunk[:0]
	size, open := 0, len(r.left)
	for record, err := range r.Records(soon) {
		if err != nil {
			return nil, 0, err
		}
		if record.Timestamp.IsZero() { // it has none, and a producer would give it one
			record.Timestamp = time.UnixMilli(-1)
		}
		r.chunk = append(r.chunk, record)
		size += recordOverhead + len(record.Key) + len(record.Value)
		for _, h := range record.Headers {
			size += len(h.Key) + len(h.Value)
		}
		if record.Offset+1 == r.left[partitionOf(record)].to {
			open--
		}
		if size >= chunkBytes || open == 0 {
			break
		}
	}

	for tp, s := range r.left {
		at, err := r.Position(tp) // which has passed markers and aborted records too
		if err != nil {
			return nil, 0, err
		}
		at = min(max(at, s.from), s.to)
		passed += at - s.from
		r.left[tp] = (span{at, s.to})
		if at == s.to {
			delete(r.left, tp)
		}
	}
	return r.chunk, passed, ctx.Err()
}

// awaited returns one of the unfinished partitions, and the next offset to read there.
func (r *reader) awaited() (tp mq.TopicPartition, offset int64) {
	for tp, s := range r.left {
		return tp, s.from
	}
	return tp, 0
}
