package transfer

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// The copier keeps an offset map for each partition, which says at which offset of the target cluster each record of
// the source lies. It extends the map before it sends the records, so the newest part is only a plan. This file
// corrects that plan from what the target really holds.
//
// Delayed messages upset the plan. The copier passes them to the target before they are due, and notes each as a
// "handover" in its journal, the saved state of the copy. When one becomes due, the target's broker appends it to the
// partition: a "delivery". Say source offsets 50 and 51 are planned for target offsets 10 and 11, and a delivery lands
// at 11. The copy of 51 is then at 12.
//
//	target offsets                       the map is
//	below p.confirmedEnd                 correct
//	from there to before p.targetEnd     a plan
//	from p.targetEnd on                  empty
//
// reconcile drops the plan from the map, and reads the target from p.confirmedEnd on. Each record must be the next
// planned copy or the delivery of a handover. Any other record is an error, unless the copier only verifies.
//
// The map is stored as p.runs. A run is a series of records with consecutive offsets in both clusters.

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
		nothingNew := targetRange.to == p.confirmedEnd && p.confirmedEnd == p.targetEnd
		if nothingNew {
			continue
		}

		var sourceRange offsetRange
		if p.confirmedEnd < p.targetEnd { // unconfirmed copies must be compared with their originals
			all, err := offsetRanges(ctx, c.Source, t.TopicInfo)
			if err != nil {
				return inSource(err)
			}
			sourceRange = all[p.Partition]
		}

		changedFrom := p.confirmedEnd
		plannedSourceEnd := p.sourceEnd()
		if err := c.reconcile(ctx, p, sourceRange, targetRange); err != nil {
			return fmt.Errorf("topic %s: %w: %s", t.Name, err, startOverAdvice)
		}
		if p.sourceEnd() != plannedSourceEnd {
			return fmt.Errorf("%s: the target lacks records that it has acknowledged", p)
		}
		entries = append(entries, p.entryFrom(changedFrom))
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
	planned := p.unconfirmedSourceOffsets()
	var originals offsetRange
	if len(planned) > 0 {
		originals = offsetRange{max(planned[0], sourceRange.from), min(p.sourceEnd(), sourceRange.to)}
	}

	// This lowers p.targetEnd. addCopies and skipTarget raise it again.
	p.truncate(min(p.confirmedEnd, targetRange.to))
	source := c.newCursor(c.Source, p, originals)
	target := c.newCursor(c.Target, p, offsetRange{max(p.targetEnd, targetRange.from), targetRange.to})
	defer source.close()
	defer target.close()

	for p.targetEnd < targetRange.to { // each round adds one target offset to the map
		next := unmappedOffset{found: target.at(ctx, p.targetEnd), copyPlanned: len(planned) > 0}
		if next.copyPlanned {
			next.original = source.at(ctx, planned[0])
		}
		if err := cmp.Or(source.err, target.err); err != nil {
			return err
		}

		kind, err := c.identify(ctx, p, next)
		switch {
		case err != nil:
			return inTarget(err)
		case kind == copiedRecord:
			p.addCopies(planned[0], 1)
			planned = planned[1:]
		case kind == deliveredRecord:
			p.skipTarget(1)
		case c.verifyOnly: // applications may have begun to write to the target
			p.skipTarget(1)
		default:
			return fmt.Errorf("partition %d: the record at offset %d of the target is neither a copy nor a delayed message that was copied", p.Partition, p.targetEnd)
		}
	}
	p.confirmedEnd = p.targetEnd
	return nil
}

// unconfirmedSourceOffsets returns the source offsets of the copies that are planned from p.confirmedEnd on.
func (p *partition) unconfirmedSourceOffsets() (planned []int64) {
	for _, r := range p.runs[p.runIndex(p.confirmedEnd):] {
		for i := max(p.confirmedEnd-r.target, 0); i < r.count; i++ {
			planned = append(planned, r.source+i)
		}
	}
	return planned
}

// unmappedOffset is what reconcile has read for the first target offset that the offset map lacks.
type unmappedOffset struct {
	found       *mq.Record // the target's record there; nil if the target has removed it
	copyPlanned bool       // a planned copy has not been found yet
	original    *mq.Record // the source's record for that copy; nil if the source has removed it
}

// recordKind says who has written a record of the target.
type recordKind int

const (
	foreignRecord   recordKind = iota // another producer
	copiedRecord                      // the copier
	deliveredRecord                   // a broker, for a delayed message
)

// identify decides who has written the target's offset p.targetEnd. It notes a delivery in its handover.
func (c *copier) identify(ctx context.Context, p *partition, next unmappedOffset) (recordKind, error) {
	handovers := &c.journal.handovers
	targetDeliveries := &handovers.inPartition(p.TopicPartition).target
	if targetDeliveries.deliveredAt[p.targetEnd] != nil { // noted earlier
		return deliveredRecord, nil
	}
	if next.found == nil {
		return c.identifyRemoved(p, next.copyPlanned), nil
	}

	isCopy, err := c.isPlannedCopy(ctx, next, targetDeliveries)
	if err != nil {
		return foreignRecord, err
	}
	if isCopy {
		return copiedRecord, nil
	}
	if noted := handovers.noteIfTargetDelivery(next.found); noted {
		return deliveredRecord, nil
	}
	if next.copyPlanned && next.original == nil { // nothing is left to compare, so trust the plan
		return copiedRecord, nil
	}
	return foreignRecord, nil
}

// identifyRemoved is identify for a record that the target has removed. It trusts the plan while a copy is missing, and
// then takes the record for an awaited delivery, if there is one.
func (c *copier) identifyRemoved(p *partition, copyPlanned bool) recordKind {
	if copyPlanned {
		return copiedRecord
	}
	if noted := c.journal.handovers.assumeTargetDelivery(p.TopicPartition, p.targetEnd); noted {
		return deliveredRecord
	}
	return foreignRecord
}

// isPlannedCopy reports whether next.found is known to be the copy of next.original.
func (c *copier) isPlannedCopy(ctx context.Context, next unmappedOffset, targetDeliveries *deliveries) (bool, error) {
	if next.original == nil || difference(next.original, next.found) != "" {
		return false, nil
	}
	if len(targetDeliveries.awaitedByDigest[digestOf(next.found)]) == 0 {
		return true, nil
	}
	// An awaited delivery has the same contents, and may have the same timestamp. Only the producer id differs.
	byBroker, err := c.writtenByBroker(ctx, next.found)
	return !byBroker, err
}

// firstBrokerProducerID is the lowest producer id under which brokers write batches.
const firstBrokerProducerID = 1 << 62

// writtenByBroker reports whether a record of the target is in a batch that a broker has written.
func (c *copier) writtenByBroker(ctx context.Context, r *mq.Record) (bool, error) {
	for {
		t, err := c.Target.DescribeTopic(ctx, r.Topic)
		if err != nil {
			return false, err
		}
		if int(r.Partition) >= len(t.Partitions) {
			return false, mq.ErrUnknownTopicOrPartition
		}
		if id, ok := c.fetchProducerID(ctx, t.Partitions[r.Partition].Leader, r); ok {
			return id >= firstBrokerProducerID, nil
		}
		if err := retry.Sleep(ctx, retryPause); err != nil {
			return false, err
		}
	}
}

// fetchProducerID fetches the batch of a record from the target, and returns its producer id. ok is false after any
// failure.
func (c *copier) fetchProducerID(ctx context.Context, leader int32, r *mq.Record) (id int64, ok bool) {
	part := kmsg.NewFetchRequestTopicPartition()
	part.Partition = r.Partition
	part.FetchOffset = r.Offset
	part.PartitionMaxBytes = 1 // a broker returns the first batch whatever its size
	req := kmsg.NewPtrFetchRequest()
	req.Version = 11
	req.Topics = []kmsg.FetchRequestTopic{{Topic: r.Topic, Partitions: []kmsg.FetchRequestTopicPartition{part}}}
	resp, err := c.Target.RoundTrip(ctx, leader, req)
	if err != nil {
		return 0, false
	}

	topics := resp.(*kmsg.FetchResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return 0, false
	}
	var batch kmsg.RecordBatch
	err = batch.ReadFrom(topics[0].Partitions[0].RecordBatches)
	return batch.ProducerID, err == nil
}
