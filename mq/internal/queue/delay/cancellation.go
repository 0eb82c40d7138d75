package delay

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"sort"
	"strconv"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// cancellationKey is the key of a Cancellation's record, which has no headers, so that no client can write one. Its
// value is unsigned varints: the length of the queue's name, that name, and each offset's distance from the one after
// the last.
const cancellationKey = "strike.v1"

// CancellationOffsetsMax bounds the offsets of a Cancellation, so that its record fits a batch.
const CancellationOffsetsMax = 100_000

// Cancellation cancels waiting messages, or hides them from one queue. Its record comes after those messages in the
// log, so it is kept for as long as they are.
type Cancellation struct {
	// Queue is empty if the messages are cancelled. Otherwise they leave with a share.HeaderSkip.
	Queue   string
	Offsets []int64 // ascending
}

// Encode returns the cancellation's record.
func (s *Cancellation) Encode() (key, value []byte) {
	value = append(binary.AppendUvarint(nil, uint64(len(s.Queue))), s.Queue...)
	next := int64(0)
	for _, offset := range s.Offsets {
		value, next = binary.AppendUvarint(value, uint64(offset-next)), offset+1
	}
	return []byte(cancellationKey), value
}

// CancellationOf decodes a record. It returns false for any other record, and for a damaged cancellation.
func CancellationOf(r *batch.Record) (s Cancellation, ok bool) {
	if r.Headers.Len() > 0 || string(r.Key) != cancellationKey {
		return Cancellation{}, false
	}
	length, n := binary.Uvarint(r.Value)
	if n <= 0 || length > uint64(len(r.Value)-n) {
		return Cancellation{}, false
	}
	b, next := r.Value[n+int(length):], int64(0)
	for s.Queue = string(r.Value[n : n+int(length)]); len(b) > 0; b = b[n:] {
		var distance uint64
		if distance, n = binary.Uvarint(b); n <= 0 || distance >= uint64(math.MaxInt64-next) {
			return Cancellation{}, false
		}
		next += int64(distance) + 1
		s.Offsets = append(s.Offsets, next-1)
	}
	return s, true
}

// Cancellations is the sum of a log's cancellations. The zero value has none.
type Cancellations struct {
	cancelled map[int64]bool
	skips     map[int64][]string
	floor     int64
}

// Add adds a cancellation.
func (k *Cancellations) Add(s *Cancellation) {
	if k.cancelled == nil {
		k.cancelled, k.skips = map[int64]bool{}, map[int64][]string{}
	}
	for _, offset := range s.Offsets {
		if s.Queue == "" {
			k.cancelled[offset] = true
		} else if !slices.Contains(k.skips[offset], s.Queue) {
			k.skips[offset] = append(k.skips[offset], s.Queue)
		}
	}
}

// Trim forgets the messages below the start of the log.
func (k *Cancellations) Trim(start int64) {
	if start <= k.floor {
		return
	}
	maps.DeleteFunc(k.cancelled, func(offset int64, _ bool) bool { return offset < start })
	maps.DeleteFunc(k.skips, func(offset int64, _ []string) bool { return offset < start })
	k.floor = start
	if len(k.cancelled)+len(k.skips) == 0 {
		k.cancelled, k.skips = nil, nil
	}
}

// hides reports whether a message is cancelled, or hidden from a queue.
func (k *Cancellations) hides(offset int64, queue string) bool {
	return k.cancelled[offset] || slices.Contains(k.skips[offset], queue)
}

// Uncancelled returns the adopted messages in out that are not cancelled.
func (k *Cancellations) Uncancelled(out []Leaving) []Leaving {
	return slices.DeleteFunc(out, func(l Leaving) bool { return k.cancelled[l.Offset] })
}

// Headers returns the headers that a message for a topic gains when it leaves.
func (k *Cancellations) Headers(offset int64, topic []byte) (headers []batch.RecordHeader) {
	for _, queue := range k.skips[offset] {
		headers = append(headers, batch.RecordHeader{Key: share.HeaderSkip, Value: []byte(queue)})
	}
	if headers != nil {
		headers = append(headers, batch.RecordHeader{Key: share.HeaderQueueTopic, Value: topic})
	}
	return headers
}

// Entry is a message of the log.
type Entry struct {
	Offset, Due int64
	// First is the offset at which the message was first appended. It stays the same when the message is moved.
	First int64
	// Staged marks a message of a transaction, which leaves by being adopted.
	Staged bool
}

// EntryOf returns a record as a message, staged or not. It returns false for any other record.
func EntryOf(r *batch.Record) (e Entry, a Address, ok bool) {
	if a, ok = AddressOf(r); !ok {
		a, ok = addressOf(r, HeaderStaged)
		e.Staged = true
	}
	e.Offset, e.Due = r.Offset, a.Due
	e.First, _ = FirstOf(r)
	return e, a, ok
}

// FirstOf returns Entry.First for a record, and whether it has a HeaderFirst.
func FirstOf(r *batch.Record) (first int64, moved bool) {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == HeaderFirst {
			first, _ = strconv.ParseInt(string(v), 10, 64)
			return first, true
		}
	}
	return r.Offset, false
}

// Prepare returns a cancellation of the given messages that are indexed and have not left. messages must be in offset
// order. Between rounds, the caller appends the cancellation's record and then calls Cancel.
func (s *Schedule) Prepare(staging *Staging, queue string, messages []Entry) *Cancellation {
	cancellation := &Cancellation{Queue: queue}
	for _, m := range messages {
		left := s.left(m.Offset, m.Due)
		if m.Staged {
			left = m.Offset < staging.next
		}
		waiting := m.Offset < s.indexed && !left
		if waiting && !s.Cancellations.hides(m.Offset, queue) && len(cancellation.Offsets) < CancellationOffsetsMax {
			cancellation.Offsets = append(cancellation.Offsets, m.Offset)
		}
	}
	return cancellation
}

// Cancel applies a cancellation that is in the log. The spans of cancelled messages become due, so that the next round
// lets the log shrink.
func (s *Schedule) Cancel(cancellation *Cancellation) {
	s.Cancellations.Add(cancellation)
	if cancellation.Queue != "" {
		return
	}
	for _, offset := range cancellation.Offsets {
		if i := sort.Search(len(s.spans), func(i int) bool { return s.spans[i].end > offset }); i < len(s.spans) {
			s.spans[i].due, s.wakeAt = 0, 0
		}
	}
}

// Ledger follows a log's plans and cancellations, for a reader other than its Schedule. The zero value has read
// nothing.
type Ledger struct {
	Cancellations
	plan    Plan
	pending map[int64]bool
	adopted int64 // the staged messages below it have left
}

// Note takes the next record of the log.
func (l *Ledger) Note(r *batch.Record) {
	if plan, ok := PlanOf(r); ok {
		l.plan, l.pending = plan, nil
	} else if cancellation, ok := CancellationOf(r); ok {
		l.Add(&cancellation)
	} else if next, ok := adoptedOf(r); ok {
		l.adopted = max(l.adopted, next)
	}
}

// Waits reports whether a message is still on its way to a queue. A message in a pending batch counts, although it may
// already be in its topic or at a later offset. The ledger does not know whether a transaction was aborted.
func (l *Ledger) Waits(m Entry, queue string) bool {
	if l.pending == nil {
		l.pending = map[int64]bool{}
		for _, s := range l.plan.Pending {
			for _, offset := range s.Offsets {
				l.pending[offset] = true
			}
		}
	}
	left := l.plan.left(m.Offset, m.Due)
	if m.Staged {
		left = m.Offset < l.adopted
	}
	return (l.pending[m.Offset] || !left) && !l.hides(m.Offset, queue)
}
