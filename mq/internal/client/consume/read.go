package consume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file is the loop of Client.Read, which ends at given offsets. A range may end in markers, in aborted records or
// in a gap. So no record tells its end, but the partition's position after a chunk does.

// rangeCheckPeriod is how long ReadRange waits for a chunk before it checks that the ends can still be reached.
const rangeCheckPeriod = 5 * time.Second

// ErrTopicReplaced ends a call whose offsets belong to an earlier topic of the same name.
var ErrTopicReplaced = fmt.Errorf("the topic was deleted and created again meanwhile: %w", mqerr.Code(kerr.UnknownTopicID))

// Range says where ReadRange ends in the partitions of one topic.
type Range struct {
	TopicID [16]byte
	Ends    map[int32]int64
	// Epochs has the epoch of the leader that has listed each end, or a negative number if it is unknown.
	Epochs map[int32]int32
	// Check returns an error if the topic no longer has these ends.
	Check func(ctx context.Context, ends map[int32]int64) error
}

// ReadRange yields the records before the ends, and returns nil when it has yielded all or yield returns false. It
// gives yield no errors. The consumer must have exactly the range's partitions, under ResetNone, and no other loop.
func (c *Consumer) ReadRange(ctx context.Context, r Range, yield func(*Yielded, error) bool) error {
	// Without ctx, since a stop need not wait for a cache to catch up, as it does for other loops under Client.Go.
	c.enterLoop(context.Background(), LoopConfig{})
	defer c.leaveLoop(context.Background())

	ends := maps.Clone(r.Ends)
	var unreadable error
	left := false
	body := func(y *Yielded, err error) bool {
		if err != nil {
			unreadable = err
			return false
		}
		end := ends[y.Partition.Partition]
		if y.Fetched.Offset+1 >= end { // the rest of the chunk lies beyond the range
			c.stopYielding([]kafka.TopicPartition{y.Partition})
		}
		if y.Fetched.Offset < end {
			left = !yield(y, nil)
		}
		return !left
	}

	for len(ends) > 0 {
		chunk, err := c.nextChunkOf(ctx, r, ends)
		if err != nil {
			return err
		}
		c.yieldChunk(ctx, LoopConfig{}, chunk, body)
		if left || unreadable != nil {
			return unreadable
		}

		if pp := chunk.pp; pp.position.Load() >= ends[pp.tp.Partition] {
			delete(ends, pp.tp.Partition)
			c.stopYielding([]kafka.TopicPartition{pp.tp})
		}
	}
	return nil
}

// nextChunkOf is nextChunk for ReadRange. It fails if the chunk does not continue what was yielded, or if ends is out
// of reach.
func (c *Consumer) nextChunkOf(ctx context.Context, r Range, ends map[int32]int64) (*fetchedChunk, error) {
	for {
		waiting, cancel := context.WithTimeout(ctx, rangeCheckPeriod)
		chunk, err := c.nextChunk(waiting, UntilStopped)
		timedOut := err != nil && errors.Is(err, waiting.Err()) && ctx.Err() == nil
		cancel()

		switch {
		case timedOut:
			if err := r.Check(ctx, ends); err != nil {
				return nil, err
			}
		case errors.Is(err, mqerr.ErrNoOffset):
			return nil, fmt.Errorf("records were deleted before they were read: %w", mqerr.Code(kerr.OffsetOutOfRange))
		case err != nil:
			return nil, err
		case DifferentTopics(c.YieldingTopicID, r.TopicID):
			return nil, ErrTopicReplaced
		case chunk.seekCount > 0, r.isRewritten(chunk): // after a seek, the consumer has gone back by itself
			return nil, fmt.Errorf("%s has lost records during the read: %w", chunk.pp.tp, mqerr.Code(kerr.OffsetOutOfRange))
		default:
			return chunk, nil
		}
	}
}

// isRewritten reports whether a later leader has written one of the chunk's batches inside the range. The log has then
// lost the records that were there (R36). The consumer itself notices only a loss of what it has fetched.
func (r Range) isRewritten(chunk *fetchedChunk) bool {
	index := chunk.pp.tp.Partition
	for rest := chunk.bytes; len(rest) > 0 && r.Epochs[index] >= 0; {
		h, _, after, err := batch.Cut(rest)
		if err != nil || h.BaseOffset >= r.Ends[index] {
			return false
		}
		if h.LeaderEpoch > r.Epochs[index] {
			return true
		}
		rest = after
	}
	return false
}
