package transfer

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// This file prepares a topic for copying. It creates the topic in the target cluster, and finds where each partition's
// copy resumes. The journal predicts target offsets up to partition.targetEnd, but only those below
// partition.confirmedEnd are known to have arrived. resume therefore waits for late writes of an earlier run, truncates
// the journal's offset map to the target's end, and checks the unconfirmed records against the source.

const (
	// settleTime is how long brokers get for what cannot be polled: the last write of a killed copier, or applying a
	// new setting.
	settleTime = time.Second
	// retryPause is the time between polls for a change that has not reached a broker yet.
	retryPause = 20 * time.Millisecond
)

// startOverAdvice is the advice at the end of errors after which a topic's copy cannot continue.
const startOverAdvice = "to copy the topic anew, delete it in the target"

// topic is a topic that this run has prepared.
type topic struct {
	mq.TopicInfo // in the source
	settings
	deadLetterOrigins map[string]bool // the topics from which the copied dead letters came
}

// offsetRange is the half-open range of offsets [from, to).
type offsetRange struct{ from, to int64 }

// chosenTopics lists the source's topics that are to be copied.
func (c *copier) chosenTopics(ctx context.Context) ([]mq.TopicInfo, error) {
	c.beginStep("listing the source's topics")
	all, err := c.Source.Topics(ctx)
	if err != nil {
		return nil, inSource(err)
	}
	all = slices.DeleteFunc(all, func(t mq.TopicInfo) bool { return t.Internal || len(t.Partitions) == 0 || !c.Topics(t.Name) })
	if len(all) == 0 && !c.Follow {
		return nil, errors.New("the source has no topic that is chosen")
	}
	return all, nil
}

// offsetRanges returns the offsets that each partition of a topic holds. It waits for partitions that are new, or lack
// a leader.
func offsetRanges(ctx context.Context, cluster *mq.Client, t mq.TopicInfo) ([]offsetRange, error) {
	for {
		starts, err := cluster.ListOffsets(ctx, t.Name, mq.OffsetEarliest)
		var ends map[int32]mq.ListedOffset
		if err == nil {
			ends, err = cluster.ListOffsets(ctx, t.Name, mq.OffsetLatest)
		}
		if err == nil && min(len(starts), len(ends)) >= len(t.Partitions) {
			all := make([]offsetRange, len(t.Partitions))
			for i := range all {
				all[i] = offsetRange{starts[int32(i)].Offset, ends[int32(i)].Offset}
			}
			return all, nil
		}
		if err == nil || errors.Is(err, mq.ErrLeaderNotAvailable) {
			err = retry.Sleep(ctx, retryPause)
		}
		if err != nil {
			return nil, err
		}
	}
}

// retryUnknownTopic retries ask until the broker that responds knows a topic that was just created.
func retryUnknownTopic[T any](ctx context.Context, ask func() (T, error)) (T, error) {
	for {
		response, err := ask()
		if !errors.Is(err, mq.ErrUnknownTopicOrPartition) || retry.Sleep(ctx, retryPause) != nil {
			return response, err
		}
	}
}

// prepare creates or extends the target's topic, and finds where the copy of each partition resumes.
func (c *copier) prepare(ctx context.Context, source mq.TopicInfo) error {
	known := c.topics[source.Name]
	if known != nil && known.ID == source.ID && len(known.Partitions) >= len(source.Partitions) {
		return nil
	}

	c.beginStep("preparing topic %s in the target", source.Name)
	target, err := c.ensureTopic(ctx, source)
	if err != nil {
		return inTarget(err)
	}

	t := &topic{TopicInfo: source, deadLetterOrigins: map[string]bool{}}
	if t.settings, err = c.readSettings(ctx, target); err != nil {
		return err
	}
	if err := c.resume(ctx, t, target); err != nil { // first, so that somebody else's topic is never changed
		return err
	}

	if len(target.Partitions) < len(source.Partitions) {
		if err := c.Target.CreatePartitions(ctx, source.Name, len(source.Partitions)); err != nil {
			return inTarget(err)
		}
		target.Partitions = source.Partitions
		if err := c.resume(ctx, t, target); err != nil {
			return err
		}
	}

	c.topics[source.Name] = t
	delete(c.handoversRecovered, source.Name)
	c.summary.Topics = len(c.topics)
	return c.applySettings(ctx, t)
}

// ensureTopic describes the target's topic, which it creates if it is not there.
func (c *copier) ensureTopic(ctx context.Context, source mq.TopicInfo) (mq.TopicInfo, error) {
	target, err := retryUnknownTopic(ctx, func() (mq.TopicInfo, error) {
		target, err := c.Target.DescribeTopic(ctx, source.Name)
		if errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			err = cmp.Or(c.create(ctx, source), err)
		}
		return target, err
	})
	if err == nil && len(target.Partitions) > len(source.Partitions) {
		err = fmt.Errorf("it has %d partitions, the source %d, so that keys would change partitions: %s", len(target.Partitions), len(source.Partitions), startOverAdvice)
	}
	return target, err
}

// create requests a topic. The caller checks that it exists, and otherwise calls again: Apache Kafka on ZooKeeper also
// reports that a topic exists while it is being deleted.
func (c *copier) create(ctx context.Context, source mq.TopicInfo) error {
	sourceReplicas := len(source.Partitions[0].Replicas)
	if c.Replicas == 0 && sourceReplicas > c.targetBrokerCount {
		c.warn("the topic gets fewer replicas: the target has too few brokers", "topic", source.Name, "replicas", c.targetBrokerCount)
	}
	err := c.Target.CreateTopic(ctx, mq.TopicSpec{Name: source.Name, Partitions: len(source.Partitions), Replicas: cmp.Or(c.Replicas, min(sourceReplicas, c.targetBrokerCount))})
	if errors.Is(err, mq.ErrTopicAlreadyExists) {
		return nil
	}
	return err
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
	for i, targetRange := range targetRanges {
		tp := mq.TopicPartition{Topic: t.Name, Partition: int32(i)}
		p := c.journal.partitions[tp]
		if p != nil && targetRange.to < p.confirmedEnd {
			c.journal.handovers.dropLostDeliveries(tp, targetRange.to)
		}
		if p == nil || !p.mapChecked {
			c.summary.Partitions++
		}

		switch notInJournal := p == nil || wasRecreated(p.targetID, target) || targetRange.to < p.targetStart; {
		case targetRange.to == 0, notInJournal && targetRange.from == targetRange.to:
			// The target's partition is empty, so its copy begins here.
			startsOver := p != nil && (notInJournal || p.confirmedEnd > p.targetStart || wasRecreated(p.sourceID, t.TopicInfo))
			if startsOver {
				c.journal.handovers.resetPartition(tp)
			}
			p = c.journal.beginPartition(tp, topicIDText(t.TopicInfo), topicIDText(target), targetRange.to)
			entries = append(entries, p.fullEntry())
		case !notInJournal && !wasRecreated(p.sourceID, t.TopicInfo) && c.journal.handovers.mayInterleave(p):
			// The target may have delivered delayed messages between the unconfirmed copies.
			from := min(p.confirmedEnd, targetRange.to)
			if err := c.reconcile(ctx, p, sourceRanges[i], targetRange); err != nil {
				return fmt.Errorf("%w: %s", err, startOverAdvice)
			}
			entries = append(entries, p.entryFrom(from))
		case notInJournal, targetRange.to > p.targetEnd:
			return fmt.Errorf("partition %d has records in the target that the state in %s does not know: name the state that they were copied with, or, %s", i, c.Dir, startOverAdvice)
		case wasRecreated(p.sourceID, t.TopicInfo):
			return errors.New("the source has deleted it and created another: " + startOverAdvice)
		default:
			// The target has only copies. Those that were never acknowledged are checked against the source.
			p.truncate(targetRange.to)
			if _, err := c.compare(ctx, comparison{p, p.confirmedEnd, sourceRanges[i], targetRange, &t.settings}); err != nil {
				return fmt.Errorf("%w: %s", err, startOverAdvice)
			}
			p.confirmedEnd = p.targetEnd
			entries = append(entries, p.entryFrom(p.targetEnd))
		}

		p.mapChecked, p.nextSourceOffset = true, p.sourceEnd()
	}
	return c.journal.write(entries)
}

// settledRanges returns the offsets of the target's partitions, once no write of an earlier run can still arrive.
func (c *copier) settledRanges(ctx context.Context, target mq.TopicInfo) ([]offsetRange, error) {
	for waited := false; ; waited = true {
		targetRanges, err := retryUnknownTopic(ctx, func() ([]offsetRange, error) { return offsetRanges(ctx, c.Target, target) })
		if err != nil {
			return nil, err
		}
		complete := true
		for i, targetRange := range targetRanges {
			p := c.journal.partitions[mq.TopicPartition{Topic: target.Name, Partition: int32(i)}]
			endInDoubt := p != nil && (targetRange.to < p.targetEnd || (p.confirmedEnd < p.targetEnd && c.journal.handovers.mayInterleave(p)))
			if endInDoubt && !wasRecreated(p.targetID, target) {
				complete = complete && waited && c.logEndsAt(ctx, p.TopicPartition, targetRange.to)
			}
		}
		if complete {
			return targetRanges, nil
		}
		if err := retry.Sleep(ctx, settleTime); err != nil {
			return nil, err
		}
	}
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

// addRangesToCopy adds to spans the source offsets that remain to be copied in each partition of a topic.
func (c *copier) addRangesToCopy(ctx context.Context, name string, spans map[mq.TopicPartition]offsetRange) error {
	c.beginStep("asking the source for the offsets of topic %s", name)
	sourceRanges, err := offsetRanges(ctx, c.Source, c.topics[name].TopicInfo)
	if err != nil {
		return inSource(err)
	}
	for i, sourceRange := range sourceRanges {
		p := c.journal.partitions[mq.TopicPartition{Topic: name, Partition: int32(i)}]
		if sourceRange.to < p.nextSourceOffset {
			return fmt.Errorf("partition %d ends at offset %d in the source, and was copied up to %d: %s", i, sourceRange.to, p.nextSourceOffset, startOverAdvice)
		}
		if sourceRange.from > p.nextSourceOffset && p.nextSourceOffset > 0 {
			c.warn("the source has removed offsets before they were copied", "partition", p.String(), "from", p.nextSourceOffset, "to", sourceRange.from-1)
		}
		if p.nextSourceOffset = max(p.nextSourceOffset, sourceRange.from); p.nextSourceOffset < sourceRange.to {
			spans[p.TopicPartition] = offsetRange{p.nextSourceOffset, sourceRange.to}
		}
	}
	return nil
}
