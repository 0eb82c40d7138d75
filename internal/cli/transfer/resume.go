package transfer

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// A copy from a source cluster to a target may be killed at any moment. This file finds where each partition resumes.
//
// Before the copier sends records, it writes their planned target offsets to the offset map in its journal. So the
// journal may be ahead of the target. It has three offsets of the target's partition:
//
//	targetStart ... acknowledged copies ... confirmedEnd ... copies that may not have arrived ... targetEnd
//
// resume first waits for late writes of the earlier run (settledRanges). Each partition is then in one of three cases:
//
//  1. The target's partition is empty: the copy begins anew (beginCopy).
//  2. It may have "deliveries" among the unacknowledged copies. The copier hands delayed messages over early
//     (journal.handovers), and the target itself appends them when they are due, which shifts the later copies.
//     continueCopy rebuilds that part of the offset map from the target's records.
//  3. It has only copies there: continueCopy cuts the map at the target's real end, and checks the unacknowledged
//     copies against the source.

// resume brings the journal into line with what the target's partitions hold.
func (c *copier) resume(ctx context.Context, t *topic, target mq.TopicInfo) error {
	targetRanges, err := c.settledRanges(ctx, target)
	if err != nil {
		return inTarget(err)
	}

	sourceRanges, err := offsetRanges(ctx, c.Source, t.TopicInfo)
	if err != nil {
		return inSource(err)
	}

	var entries []entry
	for i, targetRange := range targetRanges { // each runs from a partition's log start (.from) to its end (.to)
		tp := mq.TopicPartition{Topic: t.Name, Partition: int32(i)}
		p := c.journal.partitions[tp]
		if p != nil && targetRange.to < p.confirmedEnd { // the target has lost acknowledged records
			c.journal.handovers.dropLostDeliveries(tp, targetRange.to)
		}
		if p == nil || !p.mapChecked { // this run has not resumed the partition before, and so not counted it
			c.summary.Partitions++
		}

		if startsEmpty(p, target, targetRange) {
			p = c.beginCopy(tp, t.TopicInfo, target, targetRange)
			entries = append(entries, p.fullEntry())
		} else {
			changed, err := c.continueCopy(ctx, tp, t, target, sourceRanges[i], targetRange) // fails if p is nil
			if err != nil {
				return err
			}
			entries = append(entries, changed)
		}
		p.mapChecked = true
		p.nextSourceOffset = p.sourceEnd()
	}
	return c.journal.write(entries)
}

// settledRanges returns the offsets of the target's partitions, once no write of an earlier run can still appear. Where
// planned copies may be missing, it waits for settleTime, and until the high watermark has reached the log end offset.
func (c *copier) settledRanges(ctx context.Context, target mq.TopicInfo) ([]offsetRange, error) {
	for waited := false; ; waited = true {
		targetRanges, err := retryUnknownTopic(ctx, func() ([]offsetRange, error) { return offsetRanges(ctx, c.Target, target) })
		if err != nil {
			return nil, err
		}
		incomplete := c.possiblyIncomplete(target, targetRanges)
		mayGrow := func(p *partition) bool { return !c.logEndsAt(ctx, p.TopicPartition, targetRanges[p.Partition].to) }
		if len(incomplete) == 0 || (waited && !slices.ContainsFunc(incomplete, mayGrow)) {
			return targetRanges, nil
		}
		if err := retry.Sleep(ctx, settleTime); err != nil {
			return nil, err
		}
	}
}

// possiblyIncomplete returns the partitions of the target's topic from which planned copies may be missing.
func (c *copier) possiblyIncomplete(target mq.TopicInfo, targetRanges []offsetRange) (incomplete []*partition) {
	for i, targetRange := range targetRanges {
		p := c.journal.partitions[mq.TopicPartition{Topic: target.Name, Partition: int32(i)}]
		if p == nil || wasRecreated(p.targetID, target) {
			continue
		}
		// Even in a log that is long enough, deliveries may have taken the offsets of unacknowledged copies.
		mayBeDisplaced := p.confirmedEnd < p.targetEnd && c.journal.handovers.mayInterleave(p)
		if targetRange.to < p.targetEnd || mayBeDisplaced {
			incomplete = append(incomplete, p)
		}
	}
	return incomplete
}

// logEndsAt reports whether the log of the target's leader is known to end at offset. It asks as a replica does, since
// clients see only the high watermark.
func (c *copier) logEndsAt(ctx context.Context, tp mq.TopicPartition, offset int64) bool {
	t, err := c.Target.DescribeTopic(ctx, tp.Topic)
	if err != nil || int(tp.Partition) >= len(t.Partitions) || t.Partitions[tp.Partition].Leader < 0 {
		return false
	}

	part := kmsg.NewListOffsetsRequestTopicPartition()
	part.Partition = tp.Partition
	part.Timestamp = mq.OffsetLatest
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = 5
	req.ReplicaID = t.Partitions[tp.Partition].Leader
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: tp.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{part}}}
	resp, err := c.Target.RoundTrip(ctx, req.ReplicaID, req)
	if err != nil {
		return false
	}
	topics := resp.(*kmsg.ListOffsetsResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return false
	}
	listed := topics[0].Partitions[0]
	return listed.ErrorCode == 0 && listed.Offset == offset
}

// describesTarget reports whether the journal's partition p, which may be nil, is about the log that the target has
// now.
func describesTarget(p *partition, target mq.TopicInfo, targetRange offsetRange) bool {
	return p != nil && !wasRecreated(p.targetID, target) && targetRange.to >= p.targetStart
}

// startsEmpty reports whether the target's partition is empty, and not merely because retention has removed the copies.
func startsEmpty(p *partition, target mq.TopicInfo, targetRange offsetRange) bool {
	if targetRange.to == 0 {
		return true
	}
	return targetRange.from == targetRange.to && !describesTarget(p, target, targetRange)
}

// beginCopy begins the copy into an empty partition of the target, and replaces what the journal has about it.
func (c *copier) beginCopy(tp mq.TopicPartition, source, target mq.TopicInfo, targetRange offsetRange) *partition {
	if old := c.journal.partitions[tp]; old != nil {
		copiesLost := old.confirmedEnd > old.targetStart // some were acknowledged, yet the partition is empty
		logReplaced := !describesTarget(old, target, targetRange) || wasRecreated(old.sourceID, source)
		if copiesLost || logReplaced { // what the journal knows of the delayed messages is then out of date too
			c.journal.handovers.resetPartition(tp)
		}
	}
	return c.journal.beginPartition(tp, topicIDText(source), topicIDText(target), targetRange.to)
}

// continueCopy checks a partition into which an earlier run has copied, and corrects its offset map. It returns the
// journal entry with the corrected part.
func (c *copier) continueCopy(ctx context.Context, tp mq.TopicPartition, t *topic, target mq.TopicInfo, sourceRange, targetRange offsetRange) (entry, error) {
	p := c.journal.partitions[tp]
	if !describesTarget(p, target, targetRange) {
		return entry{}, c.unknownRecordsError(tp)
	}

	sameSource := !wasRecreated(p.sourceID, t.TopicInfo)
	if sameSource && c.journal.handovers.mayInterleave(p) {
		// Case 2: deliveries may lie between the unacknowledged copies.
		from := min(p.confirmedEnd, targetRange.to)
		if err := c.reconcile(ctx, p, sourceRange, targetRange); err != nil {
			return entry{}, fmt.Errorf("%w: %s", err, startOverAdvice)
		}
		return p.entryFrom(from), nil
	}

	// Case 3: each record from confirmedEnd on must be a planned copy.
	if targetRange.to > p.targetEnd {
		return entry{}, c.unknownRecordsError(tp)
	}
	if !sameSource {
		return entry{}, errors.New("the source has deleted it and created another: " + startOverAdvice)
	}

	p.truncate(targetRange.to)
	unacknowledged := comparison{partition: p, from: p.confirmedEnd, sourceRange: sourceRange, targetRange: targetRange, settings: &t.settings}
	if _, err := c.compare(ctx, unacknowledged); err != nil {
		return entry{}, fmt.Errorf("%w: %s", err, startOverAdvice)
	}
	p.confirmedEnd = p.targetEnd
	return p.entryFrom(p.targetEnd), nil
}

func (c *copier) unknownRecordsError(tp mq.TopicPartition) error {
	return fmt.Errorf("partition %d has records in the target that the state in %s does not know: name the state that they were copied with, or, %s",
		tp.Partition, c.Dir, startOverAdvice)
}

// topicIDText is a topic's id as Kafka shows it; empty before Kafka 2.8.
func topicIDText(t mq.TopicInfo) string {
	if t.ID == [16]byte{} {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString(t.ID[:])
}

// wasRecreated reports whether t is known to have an id other than id.
func wasRecreated(id string, t mq.TopicInfo) bool {
	return id != "" && topicIDText(t) != "" && id != topicIDText(t)
}
