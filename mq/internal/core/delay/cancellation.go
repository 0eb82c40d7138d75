package delay

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A delayed message is a record of an internal topic (Topic). It "leaves" when the leader takes it for delivery.
// A record cannot be removed from the middle of a log, so the leader cancels messages by appending a list of their
// offsets. A message either leaves or is cancelled, because the leader takes these steps only between two rounds of
// delivery:
//
//  1. Schedule.PrepareCancellation selects the requested messages that still wait.
//  2. The leader appends the encoded Cancellation to the log, where the next leader will find it.
//  3. Schedule.Cancel adds it to the Cancellations in memory, which later rounds consult.

// cancellationKey is the key of a Cancellation's record; its text is part of the stored format. The record has no
// headers, and brokers refuse such records from clients. Its value is the length of the queue's name, that name, and
// for each offset the number of offsets skipped since the previous one. All numbers are unsigned varints.
const cancellationKey = "strike.v1"

// CancellationOffsetsMax bounds the offsets of a Cancellation, so that its record fits a batch.
const CancellationOffsetsMax = 100_000

// Cancellation cancels waiting messages, or hides them from one queue. Its record comes after those messages in the
// log, so it is kept for as long as they are.
type Cancellation struct {
	// Queue is empty if the messages are not to be delivered at all. Otherwise they still reach their topic, with a
	// share.HeaderSkip that makes this queue ignore them.
	Queue   string
	Offsets []int64 // ascending
}

// Encode returns the cancellation's record.
func (c *Cancellation) Encode() (key, value []byte) {
	value = append(binary.AppendUvarint(nil, uint64(len(c.Queue))), c.Queue...)
	next := int64(0)
	for _, offset := range c.Offsets {
		value = binary.AppendUvarint(value, uint64(offset-next))
		next = offset + 1
	}
	return []byte(cancellationKey), value
}

// CancellationOf decodes a record. It returns false for any other record, and for a damaged cancellation.
func CancellationOf(r *batch.Record) (c Cancellation, ok bool) {
	if r.Headers.Len() > 0 || string(r.Key) != cancellationKey {
		return Cancellation{}, false
	}
	length, n := binary.Uvarint(r.Value)
	if n <= 0 || length > uint64(len(r.Value)-n) {
		return Cancellation{}, false
	}
	nameEnd := n + int(length)
	c.Queue = string(r.Value[n:nameEnd])

	next := int64(0)
	for rest := r.Value[nameEnd:]; len(rest) > 0; {
		skipped, size := binary.Uvarint(rest)
		if size <= 0 || skipped >= uint64(math.MaxInt64-next) {
			return Cancellation{}, false
		}
		rest = rest[size:]
		offset := next + int64(skipped)
		c.Offsets = append(c.Offsets, offset)
		next = offset + 1
	}
	return c, true
}

// Cancellations holds the combined effect of all Cancellation records in a log. The zero value is empty.
type Cancellations struct {
	cancelled  map[int64]bool     // the offsets of the messages that are not delivered
	hiddenFrom map[int64][]string // by offset, the queues that must ignore the message
	trimmedTo  int64              // the highest argument of Trim so far
}

// Add adds a cancellation.
func (s *Cancellations) Add(c *Cancellation) {
	if s.cancelled == nil {
		s.cancelled = map[int64]bool{}
		s.hiddenFrom = map[int64][]string{}
	}
	for _, offset := range c.Offsets {
		if c.Queue == "" {
			s.cancelled[offset] = true
		} else if !slices.Contains(s.hiddenFrom[offset], c.Queue) {
			s.hiddenFrom[offset] = append(s.hiddenFrom[offset], c.Queue)
		}
	}
}

// Trim forgets the messages below the start of the log.
func (s *Cancellations) Trim(start int64) {
	if start <= s.trimmedTo {
		return
	}
	maps.DeleteFunc(s.cancelled, func(offset int64, _ bool) bool { return offset < start })
	maps.DeleteFunc(s.hiddenFrom, func(offset int64, _ []string) bool { return offset < start })
	s.trimmedTo = start
	if len(s.cancelled)+len(s.hiddenFrom) == 0 {
		s.cancelled = nil
		s.hiddenFrom = nil
	}
}

// hides reports whether a message is cancelled, or hidden from a queue.
func (s *Cancellations) hides(offset int64, queue string) bool {
	return s.cancelled[offset] || slices.Contains(s.hiddenFrom[offset], queue)
}

// Uncancelled removes the cancelled messages from out, in place, and returns the rest.
func (s *Cancellations) Uncancelled(out []Leaving) []Leaving {
	return slices.DeleteFunc(out, func(l Leaving) bool { return s.cancelled[l.Offset] })
}

// Headers returns the headers to add to the message at an offset, so that the queues from which it is hidden skip it.
func (s *Cancellations) Headers(offset int64, topic []byte) (headers []batch.RecordHeader) {
	for _, queue := range s.hiddenFrom[offset] {
		headers = append(headers, batch.RecordHeader{Key: share.HeaderSkip, Value: []byte(queue)})
	}
	if headers != nil {
		headers = append(headers, batch.RecordHeader{Key: share.HeaderQueueTopic, Value: topic})
	}
	return headers
}

// PrepareCancellation returns a cancellation of the given messages that are indexed and have not left. messages must be
// in offset order. Between rounds, the caller appends the cancellation's record and then calls Cancel.
func (s *Schedule) PrepareCancellation(staging *Staging, queue string, messages []Entry) *Cancellation {
	cancellation := &Cancellation{Queue: queue}
	for _, m := range messages {
		left := s.wasTaken(m.Offset, m.Due)
		if m.Staged {
			// A staged message belongs to a transaction. It leaves this offset when the leader adopts it, that is,
			// appends it again as an ordinary message after the commit.
			left = m.Offset < staging.adoptedTo
		}
		waiting := m.Offset < s.indexedTo && !left
		if waiting && !s.Cancellations.hides(m.Offset, queue) && len(cancellation.Offsets) < CancellationOffsetsMax {
			cancellation.Offsets = append(cancellation.Offsets, m.Offset)
		}
	}
	return cancellation
}

// Cancel applies a cancellation that is in the log. It makes the spans (ranges of offsets) with cancelled messages due
// at once, so that the next round drops those messages and the log can be trimmed.
func (s *Schedule) Cancel(cancellation *Cancellation) {
	s.Cancellations.Add(cancellation)
	if cancellation.Queue != "" {
		return
	}
	for _, offset := range cancellation.Offsets {
		if i := sort.Search(len(s.spans), func(i int) bool { return s.spans[i].end > offset }); i < len(s.spans) {
			s.spans[i].due = 0
			s.wakeAt = 0
		}
	}
}
