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

// reader reads the committed records in one range of offsets for each of several partitions. It may also return records
// beyond the end of a range.
type reader struct {
	*mq.Consumer
	remaining map[mq.TopicPartition]offsetRange // what has not been read
	chunk     []*mq.Record
}

// newReader returns a reader that owns the map ranges, and changes it.
func newReader(cluster *mq.Client, ranges map[mq.TopicPartition]offsetRange) (*reader, error) {
	starts := map[mq.TopicPartition]int64{}
	for tp, s := range ranges {
		starts[tp] = s.from
	}
	c, err := cluster.NewConsumer(mq.ConsumerConfig{Partitions: starts, Isolation: mq.ReadCommitted, AutoOffsetReset: mq.ResetNone, FetchWaitMax: fetchWait})
	return &reader{Consumer: c, remaining: ranges}, err
}

func partitionOf(r *mq.Record) mq.TopicPartition {
	return mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
}

// read returns the next chunk of records, which is valid until the next call, and the number of offsets by which it has
// advanced. The chunk may be empty.
func (r *reader) read(ctx context.Context) (records []*mq.Record, advanced int64, err error) {
	chunkCtx, cancel := context.WithTimeout(ctx, chunkTime)
	defer cancel()
	clear(r.chunk)
	r.chunk = r.chunk[:0]

	size, unfinished := 0, len(r.remaining)
	for record, err := range r.Records(chunkCtx) {
		if err != nil {
			return nil, 0, err
		}
		if record.Timestamp.IsZero() { // keep "no timestamp": a producer would replace the zero time by the present
			record.Timestamp = time.UnixMilli(-1)
		}
		r.chunk = append(r.chunk, record)
		size += recordOverhead + len(record.Key) + len(record.Value)
		for _, h := range record.Headers {
			size += len(h.Key) + len(h.Value)
		}
		if record.Offset+1 == r.remaining[partitionOf(record)].to {
			unfinished--
		}
		if size >= chunkBytes || unfinished == 0 {
			break
		}
	}

	for tp, s := range r.remaining {
		position, err := r.Position(tp) // the position also counts transaction markers and aborted records
		if err != nil {
			return nil, 0, err
		}
		position = min(max(position, s.from), s.to)
		advanced += position - s.from
		r.remaining[tp] = offsetRange{position, s.to}
		if position == s.to {
			delete(r.remaining, tp)
		}
	}
	return r.chunk, advanced, ctx.Err()
}

// nextUnread returns one of the unfinished partitions, and the next offset to read there.
func (r *reader) nextUnread() (tp mq.TopicPartition, offset int64) {
	for tp, s := range r.remaining {
		return tp, s.from
	}
	return tp, 0
}
