package transfer

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// The target delivers delayed messages into partitions that the copier also writes, so a copied record may get a later
// offset than the journal has planned.
//
// The invariant is that the offset map is correct below partition.confirmedEnd. To restore the rest, reconcile
// truncates the map there and reads the target. It maps each copy to the next planned record, and skips each delivery.
// Any other record is an error, unless the run only verifies.

// noteDeliveries looks for new deliveries in the target. It reconciles each partition that still awaits a handed-over
// delayed message for which test returns true.
func (c *copier) noteDeliveries(ctx context.Context, test func(*handover) bool) error {
	var partitions []*partition
	seen := map[mq.TopicPartition]bool{}
	for _, h := range c.journal.handovers.byID {
		tp := h.partition()
		candidate := h.Target == undelivered && !seen[tp] && c.isPrepared(h.Topic)
		if candidate && test(h) {
			seen[tp] = true
			partitions = append(partitions, c.journal.partitions[tp])
		}
	}
	return c.reconcileAll(ctx, partitions)
}

// reconcileAll reconciles partitions of which every planned record has been acknowledged, and writes the journal.
func (c *copier) reconcileAll(ctx context.Context, partitions []*partition) (err error) {
	var entries []entry
	targetRanges := map[string][]offsetRange{}
	for _, p := range partitions {
		t := c.topics[p.Topic]
		if targetRanges[t.Name] == nil {
			if targetRanges[t.Name], err = offsetRanges(ctx, c.Target, t.TopicInfo); err != nil {
				return inTarget(err)
			}
		}
		targetRange := targetRanges[t.Name][p.Partition]
		from, sourceEnd := p.confirmedEnd, p.sourceEnd()
		if targetRange.to == p.confirmedEnd && p.confirmedEnd == p.targetEnd {
			continue
		}

		var sourceRange offsetRange
		if p.confirmedEnd < p.targetEnd {
			all, err := offsetRanges(ctx, c.Source, t.TopicInfo)
			if err != nil {
				return inSource(err)
			}
			sourceRange = all[p.Partition]
		}

		if err := c.reconcile(ctx, p, sourceRange, targetRange); err != nil {
			return fmt.Errorf("topic %s: %w: %s", t.Name, err, startOverAdvice)
		}
		if p.sourceEnd() != sourceEnd {
			return fmt.Errorf("%s: the target lacks records that it has acknowledged", p)
		}
		entries = append(entries, p.entryFrom(from))
	}

	if len(entries) == 0 {
		return nil
	}
	return c.journal.write(entries)
}

// reconcile reads the target's partition from p.confirmedEnd on, where planned records and the target's deliveries of
// delayed messages may be interleaved, and corrects the offset map. It removes planned records that never arrived from
// the map.
func (c *copier) reconcile(ctx context.Context, p *partition, sourceRange, targetRange offsetRange) error {
	handovers := &c.journal.handovers
	var planned []int64 // offsets of the source
	for _, r := range p.runs[p.runIndex(p.confirmedEnd):] {
		for i := max(p.confirmedEnd-r.target, 0); i < r.count; i++ {
			planned = append(planned, r.source+i)
		}
	}

	var originals offsetRange
	if len(planned) > 0 {
		originals = offsetRange{max(planned[0], sourceRange.from), min(p.sourceEnd(), sourceRange.to)}
	}

	p.truncate(min(p.confirmedEnd, targetRange.to))
	source := c.newCursor(c.Source, p, originals)
	target := c.newCursor(c.Target, p, offsetRange{max(p.targetEnd, targetRange.from), targetRange.to})
	defer source.close()
	defer target.close()

	for p.targetEnd < targetRange.to {
		copied := target.at(ctx, p.targetEnd)
		var original *mq.Record
		if len(planned) > 0 {
			original = source.at(ctx, planned[0])
		}
		if err := cmp.Or(source.err, target.err); err != nil {
			return err
		}

		bothExist := copied != nil && original != nil // else a side has removed the record
		equal := bothExist && difference(original, copied) == ""
		if equal && len(handovers.inPartition(p.TopicPartition).target.awaitedByDigest[digestOf(copied)]) > 0 { // a delivery may have the same timestamp
			delivery, err := c.writtenByBroker(ctx, copied)
			if err != nil {
				return inTarget(err)
			}
			equal = !delivery
		}

		switch {
		case handovers.inPartition(p.TopicPartition).target.deliveredAt[p.targetEnd] != nil, !equal && copied != nil && handovers.matchTargetDelivery(copied):
			p.skipTarget(1) // the target has delivered a delayed message here
		case equal, !bothExist && len(planned) > 0:
			p.addCopies(planned[0], 1) // the next planned copy; if a side has removed the record, that is assumed
			planned = planned[1:]
		case copied == nil && handovers.matchRemovedDelivery(p.TopicPartition, p.targetEnd):
			p.skipTarget(1) // no copy is planned, so the removed record was a delivery
		case c.verifyOnly: // applications may have begun to write to the target
			p.skipTarget(1)
		default:
			return fmt.Errorf("partition %d: the record at offset %d of the target is neither a copy nor a delayed message that was copied", p.Partition, p.targetEnd)
		}
	}
	p.confirmedEnd = p.targetEnd
	return nil
}

// firstBrokerProducerID is the lowest producer id under which brokers write batches.
const firstBrokerProducerID = 1 << 62

// writtenByBroker reports whether a record of the target is in a batch that a broker has written.
func (c *copier) writtenByBroker(ctx context.Context, r *mq.Record) (bool, error) {
	for {
		t, err := c.Target.DescribeTopic(ctx, r.Topic)
		if err != nil || int(r.Partition) >= len(t.Partitions) {
			return false, cmp.Or(err, error(mq.ErrUnknownTopicOrPartition))
		}

		part := kmsg.NewFetchRequestTopicPartition()
		part.Partition, part.FetchOffset, part.PartitionMaxBytes = r.Partition, r.Offset, 1 // the first batch comes whole
		req := kmsg.NewPtrFetchRequest()
		req.Version = 11
		req.Topics = []kmsg.FetchRequestTopic{{Topic: r.Topic, Partitions: []kmsg.FetchRequestTopicPartition{part}}}
		if resp, err := c.Target.RoundTrip(ctx, t.Partitions[r.Partition].Leader, req); err == nil {
			var b kmsg.RecordBatch
			topics := resp.(*kmsg.FetchResponse).Topics
			if len(topics) == 1 && len(topics[0].Partitions) == 1 && b.ReadFrom(topics[0].Partitions[0].RecordBatches) == nil {
				return b.ProducerID >= firstBrokerProducerID, nil
			}
		}
		if err := retry.Sleep(ctx, retryPause); err != nil {
			return false, err
		}
	}
}
