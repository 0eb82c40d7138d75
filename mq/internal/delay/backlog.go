package delay

import (
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// Waiting is a message that has not left its log.
type Waiting struct {
	batch.Record
	Address
	// Moved says that a broker has appended the message again, after it had waited at a lower offset.
	Moved bool
}

// Backlog works out from the batches of a partition of Topic which messages wait, for a reader other than its leader.
type Backlog struct {
	// Wanted chooses the messages by their topics.
	Wanted func(topic string) bool
	// Next is the offset to read next.
	Next     int64
	plan     Plan
	messages []Waiting
}

// Read takes batches that cover Next, of which the last may be cut off. It stops as soon as the backlog is Complete.
func (b *Backlog) Read(batches []byte, end int64) error {
	for len(batches) > 0 && !b.Complete(end) {
		h, whole, rest, err := batch.Cut(batches)
		if errors.Is(err, batch.ErrPartial) {
			return nil
		}
		if err == nil {
			err = h.VerifyCRC(whole)
		}
		if err == nil {
			err = b.readBatch(h, slices.Clone(batch.Section(whole))) // never compressed
		}
		if err != nil {
			return err
		}
		batches = rest
	}
	return nil
}

func (b *Backlog) readBatch(h batch.Header, section []byte) error {
	r := batch.NewReader(h, section)
	for r.Next() {
		record := r.Record()
		if record.Offset < b.Next {
			continue
		}
		if plan, ok := PlanOf(&record); ok {
			b.plan = plan
		} else if a, ok := AddressOf(&record); ok && b.Wanted(string(a.Topic)) {
			b.messages = append(b.messages, Waiting{record, a, h.ProducerID >= share.FirstProducerID})
		}
	}
	b.Next = max(b.Next, h.NextOffset())
	return r.Err()
}

// Skip goes on at the log's start. The messages below it have left, or an administrator has deleted them.
func (b *Backlog) Skip(start int64) {
	b.Next = max(b.Next, start)
	b.messages = slices.DeleteFunc(b.messages, func(w Waiting) bool { return w.Offset < start })
}

// Complete says that the log has been read up to end, and on to a point at which no batch is pending. There
// each message either waits or is in its topic.
func (b *Backlog) Complete(end int64) bool { return b.Next >= end && len(b.plan.Pending) == 0 }

// Messages returns those that wait, by ascending offsets.
func (b *Backlog) Messages() []Waiting {
	b.messages = slices.DeleteFunc(b.messages, func(w Waiting) bool { return b.plan.left(w.Offset, w.Due) })
	return b.messages
}
