package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// The target assigns offsets itself, and the copier may be killed at any moment. The next run must neither repeat nor
// skip a record.
//
// The invariant is that the journal has a record's planned offset before the target has the record. For each chunk:
//
//  1. plan writes the expected offsets to the journal.
//  2. sendAll sends the records, and waits for their acknowledgements.
//  3. confirm compares the acknowledged offsets with the plan.
//
// A partition's targetEnd is the end of the planned offsets, and its confirmedEnd is the end of the confirmed offsets.
// Between chunks the two are equal.
//
// The journal is the copier's durable record of which source offset has which target offset. A handover is a delayed
// message that was copied before it was due. The target delivers it by itself, so the source's delivery of the same
// message is not copied.

const (
	// largeBytes is the batch limit for a record that fits its topic only when it is compressed.
	largeBytes = 8 << 20
	// neverExpire keeps a producer from giving a batch up and going on with the next. Config.Timeout bounds the wait.
	neverExpire = 365 * 24 * time.Hour
)

// copyRecords copies the ranges, a chunk at a time. The consumer fetches ahead while a chunk is written.
func (c *copier) copyRecords(ctx context.Context, ranges map[mq.TopicPartition]offsetRange) error {
	if len(ranges) == 0 {
		return nil
	}
	for _, s := range ranges {
		c.offsetsTotal += s.to - s.from
	}

	r, err := newReader(c.Source, maps.Clone(ranges))
	if err != nil {
		return inSource(err)
	}
	defer r.Close()

	for len(r.remaining) > 0 {
		tp, offset := r.nextUnread()
		// Unlike beginStep, this does not reset the timeout, so a read that never advances ends the copy.
		c.step.Store(fmt.Sprintf("reading %s at offset %d of the source, where a transaction may be open", tp, offset))
		records, advanced, err := r.read(ctx)
		if err != nil {
			return inSource(err)
		}
		if advanced > 0 {
			c.beginStep("writing to the target")
		}

		if err := c.syncDeadLetterSources(ctx, records); err != nil {
			return err
		}
		if err := c.write(slices.DeleteFunc(records, c.skipsRecord)); err != nil {
			return err
		}
		c.offsetsDone += advanced
		c.Progress(c.offsetsDone, c.offsetsTotal)
	}

	var entries []entry
	for tp, s := range ranges {
		p := c.journal.partitions[tp]
		p.nextSourceOffset = max(s.to, p.sourceEnd())
		entries = append(entries, p.entryFrom(p.targetEnd)) // so that the next run has nothing to check
	}
	return c.journal.write(entries)
}

// skipsRecord reports whether a record of the source is not to be written to the target, and notes why.
func (c *copier) skipsRecord(r *mq.Record) bool {
	return c.journal.handovers.noteIfSourceDelivery(r) || c.dropIfKeyless(r)
}

// dropIfKeyless reports whether a record has no key although its topic is now compacted. No broker takes such a record,
// so it is counted as left behind.
func (c *copier) dropIfKeyless(r *mq.Record) bool {
	if r.Key != nil || !c.topics[r.Topic].compacted {
		return false
	}
	c.leftBehind.add(Records, 1, "records without a key in topic "+r.Topic, "the topic is compacted")
	return true
}

// plan writes to the journal the offsets that the records will have in the target.
func (c *copier) plan(records []*mq.Record) error {
	var touched []*partition
	for _, r := range records {
		p := c.journal.partitions[partitionOf(r)]
		if r.Offset < p.sourceEnd() {
			return fmt.Errorf("%s: the source has lost the records from offset %d on, which were copied: %s", p, r.Offset, startOverAdvice)
		}
		if p.confirmedEnd == p.targetEnd { // the partition's first record in this chunk
			touched = append(touched, p)
		}
		p.addCopies(r.Offset, 1)
	}
	entries := make([]entry, len(touched))
	for i, p := range touched {
		entries[i] = p.entryFrom(p.confirmedEnd)
	}
	return c.journal.write(entries)
}

// write appends records to the target, and checks that each is where the journal says.
func (c *copier) write(records []*mq.Record) error {
	if err := c.plan(records); err != nil {
		return err
	}
	if err := c.sendAll(records); err != nil {
		return inTarget(err)
	}
	return c.confirm(records)
}

// sendAll sends records until the first failure, and waits for their acknowledgements. The producers overwrite each
// record's Offset with its offset in the target.
func (c *copier) sendAll(records []*mq.Record) error {
	ctx, fail := context.WithCancelCause(c.workCtx)
	defer fail(nil)
	done := func(_ *mq.Record, err error) {
		if err != nil {
			fail(err)
		}
	}

	for _, r := range records {
		if ctx.Err() != nil {
			break
		}
		if err := c.send(ctx, r, done); err != nil {
			fail(err)
		}
	}

	for _, p := range c.producers {
		if err := p.Flush(ctx); err != nil {
			fail(err)
		}
	}
	return context.Cause(ctx)
}

// confirm checks that acknowledged records have their planned offsets. Where the target has appended delayed messages
// between the copies, it corrects the plan by reading the partition.
func (c *copier) confirm(records []*mq.Record) error {
	var shifted []*partition
	for _, r := range records {
		p := c.journal.partitions[partitionOf(r)]
		if slices.Contains(shifted, p) {
			c.summary.Records++
			continue
		}

		asPlanned := r.Offset == p.confirmedEnd
		offsetKnown := r.Offset >= 0 // a broker need not tell the offset of a batch that it was sent twice
		switch {
		case !asPlanned && c.journal.handovers.mayInterleave(p):
			shifted = append(shifted, p)
		case !asPlanned && offsetKnown:
			return fmt.Errorf("%s: a record got offset %d in the target, not %d, so something else writes there: %s", p, r.Offset, p.confirmedEnd, startOverAdvice)
		default:
			p.confirmedEnd++
		}
		c.summary.Records++
	}
	return c.reconcileAll(c.workCtx, shifted)
}

// send hands a record to the producer whose batches fit the topic. A record that is too large for that producer is sent
// alone, and compressed.
func (c *copier) send(ctx context.Context, r *mq.Record, done func(*mq.Record, error)) error {
	p, err := c.producer(c.topics[r.Topic].batchBytes, c.Compression)
	if err != nil {
		return err
	}

	c.keepAppendTime(r)
	if err := p.Send(ctx, r, done); !errors.Is(err, mq.ErrMessageTooLarge) {
		return err
	}

	if err := errors.Join(p.Flush(ctx), ctx.Err()); err != nil {
		return err
	}
	large, err := c.producer(largeBytes, mq.CompressionZstd)
	if err != nil {
		return err
	}
	sourceOffset := r.Offset // the producer overwrites it
	if err := large.SendSync(ctx, r); err != nil {
		return fmt.Errorf("the record at offset %d of the source: %w", sourceOffset, err)
	}
	return nil
}

// producer returns the target's producer for a batch size. codec applies only if that producer is new.
func (c *copier) producer(batchBytes int, codec mq.Compression) (*mq.Producer, error) {
	if p := c.producers[batchBytes]; p != nil {
		return p, nil
	}
	p, err := c.Target.NewProducer(mq.ProducerConfig{
		Partitioner: mq.ManualPartitioner, Compression: codec, BatchBytesMax: batchBytes, DeliveryTimeout: neverExpire, Linger: time.Millisecond,
	})
	if err != nil {
		return nil, err
	}
	c.producers[batchBytes] = p
	return p, nil
}
