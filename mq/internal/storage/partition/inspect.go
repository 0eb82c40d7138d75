package partition

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// A leader inspects batches before it appends them: their size, checksum and header (inspectBatch), and then their
// records (inspectRecords). Most batches pass as they are, or with a corrected header. One kind is replaced: if the
// sender's clock is far off (share.Skewed), a queue's records are "stamped" with a record header that has the time of
// their append.

// Inspected holds one or more whole batches that Inspect has accepted.
type Inspected struct {
	records  []byte
	settings *Settings
	guard    uint64 // set by Guarded; without a valid guard the batches cannot begin a transaction
}

// Len is the size of the batches in bytes.
func (in Inspected) Len() int { return len(in.records) }

// Bytes returns the batches. A caller that changes them must keep them valid.
func (in Inspected) Bytes() []byte { return in.records }

// Inspect validates a producer's batches and their records before an append. It corrects a header's maximum timestamp,
// on which retention and searches by time rely; sarama up to 1.45.0 always sends -1. now is the leader's time in
// milliseconds. records is changed in place, and belongs to the result.
//
// This is the slow part of an append, and it takes none of the partition's locks. Errors are batch.ErrCorrupt,
// ErrMessageTooLarge, ErrInvalidRecord, ErrInvalidTimestamp, ErrUnsupportedCodec and ErrUnsupportedMagic.
// codec.ErrBudget says that the request's other batches have used up the budget, which may be nil.
func (p *Partition) Inspect(records []byte, now int64, budget *codec.Budget) (Inspected, error) {
	return p.inspect(records, now, fromProducer, budget)
}

// InspectOwn is like Inspect, for batches that a broker itself makes. Those that belong to a producer's transaction
// have no sequence: the producer knows nothing of them.
func (p *Partition) InspectOwn(records []byte, now int64) (Inspected, error) {
	return p.inspect(records, now, fromBroker, nil)
}

// origin says who has made a batch.
type origin uint8

const (
	fromProducer origin = iota
	fromBroker
)

func (p *Partition) inspect(records []byte, now int64, from origin, budget *codec.Budget) (Inspected, error) {
	s := p.store.settings.Load()
	if len(records) == 0 {
		return Inspected{}, fmt.Errorf("%w: no batch", ErrInvalidRecord)
	}

	var rebuilt []byte // a copy of records, begun at the first batch that inspectBatch replaces
	for rest := records; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		switch {
		case errors.Is(err, batch.ErrPartial):
			return Inspected{}, fmt.Errorf("%w: %w", batch.ErrCorrupt, err)
		case err != nil && !errors.Is(err, batch.ErrMagic) && batch.Intact(rest): // malformed, but its CRC is correct
			return Inspected{}, invalidAsSent(err)
		case err != nil:
			return Inspected{}, err
		}
		stamped, err := inspectBatch(&h, b, s, now, from, budget)
		switch {
		case err != nil:
			return Inspected{}, err
		case stamped != nil && rebuilt == nil: // the copy begins with all batches before this one
			rebuilt = slices.Concat(records[:len(records)-len(rest)], stamped)
		case stamped != nil:
			rebuilt = append(rebuilt, stamped...)
		case rebuilt != nil:
			rebuilt = append(rebuilt, b...)
		}
		rest = after
	}

	if rebuilt != nil {
		records = rebuilt
	}
	return Inspected{records: records, settings: s}, nil
}

// inspectBatch validates the batch b with header h. It returns a stamped batch to replace b, or nil if b stays.
func inspectBatch(h *batch.Header, b []byte, s *Settings, now int64, from origin, budget *codec.Budget) ([]byte, error) {
	// A dead letter or a redriven record may exceed the limit by its slack: the bytes that it has gained since it was
	// first accepted.
	if most := s.maxMessageBytes(); len(b) > most && !s.withinSlack(h, b, budget) {
		return nil, fmt.Errorf("%w: %d bytes, at most %d", ErrMessageTooLarge, len(b), most)
	}
	if err := h.VerifyCRC(b); err != nil {
		return nil, err
	}
	if err := validateHeader(h, from); err != nil {
		return nil, err
	}

	claimsAppendTime := h.IsLogAppendTime()
	h.Attributes &^= batch.LogAppendTime // the topic decides the timestamp type, not the producer
	latest, stamped, err := inspectRecords(h, b, s, now, budget)
	if err != nil {
		return nil, err
	}
	wrongHeader := claimsAppendTime || h.MaxTimestamp != latest
	if wrongHeader && !s.LogAppendTime { // with LogAppendTime the append overwrites the timestamp anyway
		batch.SetCreateTime(b, latest)
	}
	return stamped, nil
}

func validateHeader(h *batch.Header, from origin) error {
	needsSequence := from == fromProducer || !h.IsTransactional()
	badProducer := h.ProducerEpoch < 0 || (h.BaseSequence < 0 && needsSequence)
	switch {
	case !h.Codec().Valid():
		return fmt.Errorf("%w %d", ErrUnsupportedCodec, h.Codec())
	case h.IsControl():
		return fmt.Errorf("%w: control batch from a producer", ErrInvalidRecord)
	case h.IsIdempotent() && badProducer:
		return fmt.Errorf("%w: producer id %d, epoch %d, sequence %d", ErrInvalidRecord, h.ProducerID, h.ProducerEpoch, h.BaseSequence)
	case h.IsTransactional() && !h.IsIdempotent():
		return fmt.Errorf("%w: transactional without producer id", ErrInvalidRecord)
	}
	return nil
}

// invalidAsSent turns an error about a batch with a correct CRC into ErrInvalidRecord. It does not wrap
// batch.ErrCorrupt, which would make the producer send the same bytes again.
func invalidAsSent(err error) error { return fmt.Errorf("%w: %v", ErrInvalidRecord, err) }

// inspectRecords checks each record against the topic's settings. It returns their latest timestamp, and the result of
// stampBatch if that was needed.
func inspectRecords(h *batch.Header, b []byte, s *Settings, now int64, budget *codec.Budget) (latest int64, stamped []byte, err error) {
	section := batch.Section(b)
	if c := h.Codec(); c != batch.None {
		decompressSlots <- struct{}{}
		defer func() { <-decompressSlots }()
		buf := sections.Get().(*[]byte)
		defer putSection(buf)
		*buf, err = budget.Decompress((*buf)[:0], section, c)
		switch {
		case errors.Is(err, codec.ErrBudget):
			return 0, nil, err
		case errors.Is(err, codec.ErrTooLarge):
			return 0, nil, fmt.Errorf("%w: %w", ErrMessageTooLarge, err) // this makes producers split the batch
		case err != nil:
			return 0, nil, invalidAsSent(err)
		}
		section = *buf
	}

	earliest, latest, err := batch.Inspect(h, section)
	if err != nil {
		return 0, nil, invalidAsSent(err)
	}
	// A compressed record has its own size limit, with the same slack as in inspectBatch.
	if most := s.DecompressedRecordBytesMax; most > 0 && len(section) > most && h.Codec() != batch.None {
		if n := batch.LargestRecord(section); n > most && n-most > s.slack(h, section) {
			return 0, nil, fmt.Errorf("%w: a record has %d bytes, and max.decompressed.message.bytes is %d", ErrInvalidRecord, n, most)
		}
	}
	if !s.LogAppendTime && (share.Skewed(earliest, now) || share.Skewed(latest, now)) {
		if stamped, err = stampBatch(h, section, now); err != nil {
			return 0, nil, invalidAsSent(err)
		}
	}

	if err := s.checkKeysAndTimes(h, section, earliest, latest, now); err != nil {
		return 0, nil, err
	}
	return latest, stamped, nil
}

// checkKeysAndTimes returns a RecordsError for the records whose timestamps are too far from now, or that lack a key in
// a compacted topic. earliest and latest are the extremes of the records' timestamps.
func (s *Settings) checkKeysAndTimes(h *batch.Header, section []byte, earliest, latest, now int64) error {
	outOfBounds := s.outOfBounds(earliest, now) || s.outOfBounds(latest, now)
	if !outOfBounds && !s.Compacts {
		return nil
	}

	var refused []int32
	for r := batch.NewReader(*h, section); r.Next(); {
		rec := r.Record()
		lacksKey := s.Compacts && rec.Key == nil
		if lacksKey || (outOfBounds && s.outOfBounds(rec.Timestamp, now)) {
			refused = append(refused, int32(rec.Offset-h.BaseOffset))
		}
	}
	switch {
	case len(refused) == 0:
		return nil
	case outOfBounds:
		return &RecordsError{Records: refused, Err: fmt.Errorf("%w: from %d to %d, while it is %d", ErrInvalidTimestamp, earliest, latest, now)}
	}
	return &RecordsError{Records: refused, Err: fmt.Errorf("%w: a record without a key, in a topic that is compacted", ErrInvalidRecord)}
}

// stampBatch returns the batch with the time of the append on the records that need it, or nil if none does.
func stampBatch(h *batch.Header, section []byte, now int64) ([]byte, error) {
	b, err := share.Stamp(now, h, section)
	if b == nil {
		return nil, err
	}
	spec := batch.Spec{
		BaseOffset: h.BaseOffset, LeaderEpoch: h.LeaderEpoch, Attributes: h.Attributes,
		ProducerID: h.ProducerID, ProducerEpoch: h.ProducerEpoch, BaseSequence: h.BaseSequence,
	}
	return b.BuildCompressed(spec, h.Codec(), func(dst, src []byte) ([]byte, error) { return codec.Compress(dst, src, h.Codec(), 0) })
}

// outOfBounds reports whether a record must be refused because its timestamp is too far from now.
func (s *Settings) outOfBounds(ts, now int64) bool {
	if s.LogAppendTime || ts == batch.NoTimestamp {
		return false
	}
	tooOld := s.TooOld > 0 && ts <= now-s.TooOld
	tooNew := s.TooNew > 0 && ts > now && ts-now >= s.TooNew
	return tooOld || tooNew
}

// decompressSlots bounds how many batches are decompressed at once, and so the memory that small batches can expand to.
// It is created when the program starts, because a channel that is made inside a testing/synctest bubble must not be
// used outside it.
var decompressSlots = make(chan struct{}, runtime.GOMAXPROCS(0))

// sections are buffers to decompress records into.
var sections = sync.Pool{New: func() any { return new([]byte) }}

// sectionKeepMax is the largest buffer that goes back to the pool.
const sectionKeepMax = 4 << 20

func putSection(buf *[]byte) {
	if cap(*buf) <= sectionKeepMax {
		sections.Put(buf)
	}
}
