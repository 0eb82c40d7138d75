package mq

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// unknownCommits makes the coordinator refuse commits for topics that are not there, as Apache Kafka does.
func (f *fakeCluster) unknownCommits(_ int32, req kmsg.Request) (act fakeAction) {
	if _, ok := req.(*kmsg.OffsetCommitRequest); ok {
		act.edit = func(resp kmsg.Response) {
			f.mu.Lock()
			defer f.mu.Unlock()
			for _, t := range resp.(*kmsg.OffsetCommitResponse).Topics {
				for i := range t.Partitions {
					if f.topics[t.Topic] == nil {
						t.Partitions[i].ErrorCode = ErrUnknownTopicOrPartition.Code()
					}
				}
			}
		}
	}
	return act
}

// A topic that is deleted while a group consumes it does not block the group's other topics: no member waits for its
// offsets to be committed.
func TestGroupDeletedTopic(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("gone", 1)
		f.topic("kept", 1)
		f.fill("gone", 0, 1)
		f.fill("kept", 0, 1)
		var once sync.Once
		f.hook = func(broker int32, req kmsg.Request) fakeAction {
			if _, ok := req.(*kmsg.OffsetCommitRequest); ok && f.topics["gone"] == nil {
				once.Do(func() { go f.fill("kept", 0, 1) }) // while the partitions are being revoked
			}
			return f.unknownCommits(broker, req)
		}
		c, err := f.connect().NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"gone", "kept"}, AutoCommitInterval: time.Hour})
		require.NoError(t, err)
		defer c.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		seen := 0
		for r, err := range c.Records(ctx) {
			if err != nil {
				require.ErrorIs(t, err, ErrUnknownTopicOrPartition)
				continue
			}
			seen++
			if seen == 2 {
				f.with(func() { delete(f.topics, "gone") })
				c.client.cluster.RefreshSoon()
			}
			if r.Topic == "kept" && r.Offset == 1 {
				break
			}
		}
		require.NoError(t, ctx.Err())
		require.Equal(t, 3, seen)
	})
}

// The wait for a transaction's pending offsets is bounded, and the error names the cause. The same holds for a commit
// to a missing topic.
func TestOffsetsThatStayUnsettled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.committed[TopicPartition{"t", 0}] = 1
		f.hook = func(broker int32, req kmsg.Request) fakeAction {
			if _, ok := req.(*kmsg.OffsetFetchRequest); ok {
				return fakeAction{code: ErrUnstableOffsetCommit}
			}
			return f.unknownCommits(broker, req)
		}
		client := f.connect()
		_, err := client.CommittedOffsets(t.Context(), "g")
		require.ErrorIs(t, err, ErrUnstableOffsetCommit)
		require.ErrorContains(t, err, "t/0")
		err = client.CommitOffsets(t.Context(), "g", map[TopicPartition]CommittedOffset{{"gone", 0}: {Offset: 1}, {"t", 0}: {Offset: 2}})
		require.ErrorIs(t, err, ErrUnknownTopicOrPartition)
		require.ErrorContains(t, err, "gone/0")
		require.Equal(t, int64(2), f.committedOffset(TopicPartition{"t", 0}))
	})
}

// A consumer waits for a pending commit, which the partition's previous owner may have sent, and continues from it.
func TestConsumerWaitsForACommit(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.fill("t", 0, 6)
		f.committed[TopicPartition{"t", 0}] = 1
		asked := 0
		f.hook = func(_ int32, req kmsg.Request) fakeAction {
			if _, ok := req.(*kmsg.OffsetFetchRequest); !ok {
				return fakeAction{}
			}
			asked++
			if asked < 5 {
				return fakeAction{code: ErrUnstableOffsetCommit}
			}
			f.committed[TopicPartition{"t", 0}] = 4
			return fakeAction{}
		}
		c, err := f.connect().NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		require.Equal(t, wantValues(6)[4:], take(t, c, 2))
	})
}

// A record that fails whenever it is processed is not fetched again without a pause.
func TestConsumerRewindsForEver(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.fill("t", 0, 2)
		c, err := f.connect().NewConsumer(ConsumerConfig{Topics: []string{"t"}})
		require.NoError(t, err)
		defer c.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		rewinds := 0
		for r, err := range c.Records(ctx) {
			require.NoError(t, err)
			require.Zero(t, r.Offset)
			require.NoError(t, c.Rewind(r))
			rewinds++
			if rewinds > 1000 {
				break
			}
		}
		require.Greater(t, rewinds, 10)
		require.Less(t, rewinds, 200)
	})
}

// A batch that exceeds the consumer's memory limit is reported, and can be skipped.
func TestConsumerSkipsWhatIsTooLarge(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.fill("t", 0, 2)
		client := f.connect()
		p, err := client.NewProducer(ProducerConfig{Compression: CompressionZstd, Linger: time.Second}) // for one batch of two
		require.NoError(t, err)
		require.NoError(t, p.SendSync(t.Context(), &Record{Topic: "t", Value: make([]byte, 100_000)}, &Record{Topic: "t"}))
		f.fill("t", 0, 2)
		c, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}, BatchBytesMax: 50_000})
		require.NoError(t, err)
		defer c.Close()
		var offsets []int64
		for r, err := range c.Records(t.Context()) {
			if err != nil {
				bad, ok := errors.AsType[*UnreadableError](err)
				require.True(t, ok, err)
				require.Equal(t, TopicPartition{"t", 0}, bad.TopicPartition)
				require.Equal(t, int64(2), bad.Offset)
				require.ErrorContains(t, err, "BatchBytesMax is 50000")
				require.NoError(t, c.Seek(bad.TopicPartition, bad.Next))
				continue
			}
			if offsets = append(offsets, r.Offset); len(offsets) == 4 {
				break
			}
		}
		require.Equal(t, []int64{0, 1, 4, 5}, offsets)
	})
}

// Records in the formats from before Kafka 0.11 are reported, and can be skipped.
func TestConsumerSkipsOldFormats(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.fill("t", 0, 4)
		f.with(func() { f.topics["t"][0].batches[0][16] = 1 })
		c, err := f.connect().NewConsumer(ConsumerConfig{Topics: []string{"t"}})
		require.NoError(t, err)
		defer c.Close()
		for r, err := range c.Records(t.Context()) {
			if err != nil {
				bad, ok := errors.AsType[*UnreadableError](err)
				require.True(t, ok, err)
				require.ErrorIs(t, err, batch.ErrMagic)
				require.ErrorContains(t, err, "t/0 at offset 0")
				require.NoError(t, c.Seek(bad.TopicPartition, bad.Next))
				continue
			}
			require.Equal(t, int64(2), r.Offset)
			break
		}
	})
}
