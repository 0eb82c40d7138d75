package transfer

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/storage/redriven"
	"github.com/vivarium-go/vivarium/mq"
)

// The redrive marks of a queue, or of Table.Process, are the offsets of the dead letters that were redriven or dropped.
// They are stored as a group's position whose metadata holds further ranges of offsets, so those need translation too.

// parseMarks returns the marks in a group's position. ok is false for an ordinary position.
func parseMarks(group string, o mq.CommittedOffset) (marks redriven.Set, ok bool) {
	if !strings.HasSuffix(group, redriven.GroupSuffix) {
		return marks, false
	}
	marks, err := redriven.Parse(o.Offset, o.Metadata)
	return marks, err == nil
}

// encodeMarks returns the position that stores marks.
func encodeMarks(marks redriven.Set) mq.CommittedOffset {
	offset, metadata := marks.Encode()
	return mq.CommittedOffset{Offset: offset, LeaderEpoch: -1, Metadata: metadata}
}

// translateMarks returns the set that marks the same records in the target.
func translateMarks(m *offsetMap, marks redriven.Set) (translated redriven.Set) {
	start, _ := m.toTarget(marks.Next(0))
	translated.Add(0, start)
	for _, marked := range marks.Gaps(0, marks.End()) { // a marked range follows each gap
		from, _ := m.toTarget(marked)
		to, _ := m.toTarget(marks.Next(marked))
		translated.Add(from, to)
	}
	return translated
}

// cutLostMarks removes a group's marks beyond the end of the leader epoch in which they were stored. The source has
// lost those dead letters, and new ones may have their offsets (R36). The target, which has other epochs, could not
// tell.
func (c *copier) cutLostMarks(ctx context.Context, g group) error {
	for tp, o := range g.offsets {
		marks, ok := parseMarks(g.name, o)
		if !ok || o.LeaderEpoch < 0 || !c.Topics(tp.Topic) {
			continue
		}
		end, err := epochEnd(ctx, c.Source, tp, o.LeaderEpoch)
		if err != nil {
			return fmt.Errorf("group %q: finding the end of leader epoch %d in %s: %w", g.name, o.LeaderEpoch, tp, err)
		}
		if end >= 0 {
			marks.Truncate(end)
			g.offsets[tp] = encodeMarks(marks)
		}
	}
	return nil
}

// epochEnd returns the offset at which a leader epoch ends, or -1 if it has not ended or the log does not know. It
// retries until ctx ends.
func epochEnd(ctx context.Context, cluster *mq.Client, tp mq.TopicPartition, epoch int32) (int64, error) {
	for {
		end, err := requestEpochEnd(ctx, cluster, tp, epoch)
		if err == nil || errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			return end, nil
		}
		if ended := retry.Sleep(ctx, retryPause); ended != nil {
			return -1, errors.Join(ended, err)
		}
	}
}

// requestEpochEnd is one attempt of epochEnd.
func requestEpochEnd(ctx context.Context, cluster *mq.Client, tp mq.TopicPartition, epoch int32) (int64, error) {
	info, err := cluster.DescribeTopic(ctx, tp.Topic)
	if err != nil || int(tp.Partition) >= len(info.Partitions) {
		return -1, err
	}
	p := info.Partitions[tp.Partition]
	if p.Leader < 0 {
		return -1, mq.ErrLeaderNotAvailable
	}
	if p.LeaderEpoch <= epoch {
		return -1, nil
	}

	asked := kmsg.OffsetForLeaderEpochRequestTopic{Topic: tp.Topic, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{
		{Partition: tp.Partition, CurrentLeaderEpoch: p.LeaderEpoch, LeaderEpoch: epoch},
	}}
	req := &kmsg.OffsetForLeaderEpochRequest{Version: 3, ReplicaID: -1, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{asked}}
	resp, err := cluster.RoundTrip(ctx, p.Leader, req)
	if err != nil {
		return -1, err
	}

	topics := resp.(*kmsg.OffsetForLeaderEpochResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return -1, mq.ErrProtocol
	}
	found := topics[0].Partitions[0]
	if found.ErrorCode != 0 {
		return -1, mq.Error(found.ErrorCode)
	}
	return found.EndOffset, nil
}

// joinMarks adds to the wanted marks those that the target has, so that no dead letter is reopened there.
func (c *copier) joinMarks(at position, want, actual redriven.Set) mq.CommittedOffset {
	actual.Join(&want)
	joined := encodeMarks(actual)
	if joined != encodeMarks(want) {
		c.warn("the target marks more dead letters as redriven or dropped, and keeps those marks; to replace them, delete the group there",
			"group", at.group, "topic", at.Topic)
	}
	return joined
}
