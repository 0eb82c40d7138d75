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

const (
	// settleTime is how long brokers get for what cannot be polled: the last write of a killed copier, or applying a
	// new setting.
	settleTime = time.Second
	// retryPause is the time between polls for a change that has not reached a broker yet.
	retryPause = 20 * time.Millisecond
)

// startOver is the advice at the end of errors after which a topic's copy cannot continue.
const startOver = "to copy the topic anew, delete it in the target"

// topic is a topic that this run has prepared.
type topic struct {
	mq.TopicInfo // in the source
	settings
	letterSources map[string]bool // of the dead letters that were copied
}

// span is the half-open range of offsets [from, to).
type span struct{ from, to int64 }

// chosen lists the source's topics that are to be copied.
func (c *copier) chosen(ctx context.Context) ([]mq.TopicInfo, error) {
	c.begin("listing the source's topics")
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

// extents returns the offsets that each partition of a topic holds. It waits for partitions that are new, or lack a
// leader.
func extents(ctx context.Context, cluster *mq.Client, t mq.TopicInfo) ([]span, error) {
	for {
		starts, err := cluster.ListOffsets(ctx, t.Name, mq.OffsetEarliest)
		var ends map[int32]mq.ListedOffset
		if err == nil {
			ends, err = cluster.ListOffsets(ctx, t.Name, mq.OffsetLatest)
		}
		if err == nil && min(len(starts), len(ends)) >= len(t.Partitions) {
			all := make([]span, len(t.Partitions))
			for i := range all {
				all[i] = span{starts[int32(i)].Offset, ends[int32(i)].Offset}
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

// onceKnown retries ask until the broker that responds knows a topic that was just created.
func onceKnown[T any](ctx context.Context, ask func() (T, error)) (T, error) {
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

	c.begin("preparing topic %s in the target", source.Name)
	target, err := c.ensureTopic(ctx, source)
	if err != nil {
		return inTarget(err)
	}

	t := &topic{TopicInfo: source, letterSources: map[string]bool{}}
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
	delete(c.adopted, source.Name)
	c.sum.Topics = len(c.topics)
	return c.applySettings(ctx, t)
}

// ensureTopic describes the target's topic, which it creates if it is not there.
func (c *copier) ensureTopic(ctx context.Context, source mq.TopicInfo) (mq.TopicInfo, error) {
	target, err := onceKnown(ctx, func() (mq.TopicInfo, error) {
		target, err := c.Target.DescribeTopic(ctx, source.Name)
		if errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			err = cmp.Or(c.create(ctx, source), err)
		}
		return target, err
	})
	if err == nil && len(target.Partitions) > len(source.Partitions) {
		err = fmt.Errorf("it has %d partitions, the source %d, so that keys would change partitions: %s", len(target.Partitions), len(source.Partitions), startOver)
	}
	return target, err
}

// create requests a topic. The caller checks that it exists, and otherwise calls again: Apache Kafka on ZooKeeper also
// reports that a topic exists while it is being deleted.
func (c *copier) create(ctx context.Context, source mq.TopicInfo) error {
	has := len(source.Partitions[0].Replicas)
	if c.Replicas == 0 && has > c.brokers {
		c.warn("the topic gets fewer replicas: the target has too few brokers", "topic", source.Name, "replicas", c.brokers)
	}
	err := c.Target.CreateTopic(ctx, mq.TopicSpec{Name: source.Name, Partitions: len(source.Partitions), Replicas: cmp.Or(c.Replicas, min(has, c.brokers))})
	if errors.Is(err, mq.ErrTopicAlreadyExists) {
		return nil
	}
	return err
}

// idOf is a topic's id as Kafka shows it; empty before Kafka 2.8.
func idOf(t mq.TopicInfo) string {
	if t.ID == [16]byte{} {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString(t.ID[:])
}

// replaced reports whether t is known to have an id other than id.
func replaced(id string, t mq.TopicInfo) bool { return id != "" && idOf(t) != "" && id != idOf(t) }

// resume brings the journal into line with what the target's partitions hold.
func (c *copier) resume(ctx context.Context, t *topic, target mq.TopicInfo) error {
	held, err := c.settled(ctx, target)
	if err != nil {
		return inTarget(err)
	}

	available, err := extents(ctx, c.Source, t.TopicInfo)
	if err != nil {
		return inSource(err)
	}

	var entries []entry
	for i, has := range held {
		tp := mq.TopicPartition{Topic: t.Name, Partition: int32(i)}
		p := c.journal.partitions[tp]
		if p != nil && has.to < p.sure {
			c.journal.handovers.cut(tp, has.to)
		}
		if p == nil || !p.resumed {
			c.sum.Partitions++
		}
		switch unknown := p == nil || replaced(p.targetID, target) || has.to < p.start; {
		case has.to == 0, unknown && has.from == has.to:
			startsOver := p != nil && (unknown || p.sure > p.start || replaced(p.sourceID, t.TopicInfo))
			if startsOver {
				c.journal.handovers.restart(tp)
			}
			p = c.journal.begin(tp, idOf(t.TopicInfo), idOf(target), has.to)
			entries = append(entries, p.whole())
		case !unknown && !replaced(p.sourceID, t.TopicInfo) && c.journal.handovers.interleaves(p):
			from := min(p.sure, has.to)
			if err := c.reconcile(ctx, p, available[i], has); err != nil {
				return fmt.Errorf("%w: %s", err, startOver)
			}
			entries = append(entries, p.since(from))
		case unknown, has.to > p.end:
			return fmt.Errorf("partition %d has records in the target that the state in %s does not know: name the state that they were copied with, or, %s", i, c.Dir, startOver)
		case replaced(p.sourceID, t.TopicInfo):
			return errors.New("the source has deleted it and created another: " + startOver)
		default:
			p.cut(has.to)
			if _, err := c.compare(ctx, comparison{p, p.sure, available[i], has, t.compacted}); err != nil {
				return fmt.Errorf("%w: %s", err, startOver)
			}
			p.sure = p.end
			entries = append(entries, p.since(p.end))
		}
		p.resumed, p.next = true, p.sourceEnd()
	}
	return c.journal.write(entries)
}

// settled returns the offsets of the target's partitions, once no write of an earlier run can still arrive.
func (c *copier) settled(ctx context.Context, target mq.TopicInfo) ([]span, error) {
	for waited := false; ; waited = true {
		held, err := onceKnown(ctx, func() ([]span, error) { return extents(ctx, c.Target, target) })
		if err != nil {
			return nil, err
		}
		complete := true
		for i, has := range held {
			p := c.journal.partitions[mq.TopicPartition{Topic: target.Name, Partition: int32(i)}]
			endInDoubt := p != nil && (has.to < p.end || (p.sure < p.end && c.journal.handovers.interleaves(p)))
			if endInDoubt && !replaced(p.targetID, target) {
				complete = complete && waited && c.logEndsAt(ctx, p.TopicPartition, has.to)
			}
		}
		if complete {
			return held, nil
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
	part.Partition, part.Timestamp = tp.Partition, mq.OffsetLatest
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version, req.ReplicaID = 5, t.Partitions[tp.Partition].Leader
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: tp.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{part}}}
	resp, err := c.Target.RoundTrip(ctx, req.ReplicaID, req)
	if err != nil {
		return false
	}
	topics := resp.(*kmsg.ListOffsetsResponse).Topics
	return len(topics) == 1 && len(topics[0].Partitions) == 1 && topics[0].Partitions[0].ErrorCode == 0 && topics[0].Partitions[0].Offset == offset
}

// addSpans adds what is left to copy of a topic.
func (c *copier) addSpans(ctx context.Context, name string, spans map[mq.TopicPartition]span) error {
	c.begin("asking the source for the offsets of topic %s", name)
	available, err := extents(ctx, c.Source, c.topics[name].TopicInfo)
	if err != nil {
		return inSource(err)
	}
	for i, has := range available {
		p := c.journal.partitions[mq.TopicPartition{Topic: name, Partition: int32(i)}]
		if has.to < p.next {
			return fmt.Errorf("partition %d ends at offset %d in the source, and was copied up to %d: %s", i, has.to, p.next, startOver)
		}
		if has.from > p.next && p.next > 0 {
			c.warn("the source has removed offsets before they were copied", "partition", p.String(), "from", p.next, "to", has.from-1)
		}
		if p.next = max(p.next, has.from); p.next < has.to {
			spans[p.TopicPartition] = span{p.next, has.to}
		}
	}
	return nil
}
