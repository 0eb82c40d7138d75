package kafkaclients

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// othersSession is the default session timeout of franz-go, of the Java client, and of the consumer protocol.
const othersSession = 45 * time.Second

// TestResetOfOthersMembers resets a group of a franz-go member and a Java member under load, in both protocols.
func TestResetOfOthersMembers(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs, and waits for a session timeout")
	}
	tg, java := harness.StartOurKafka(t, 3, false), memberProgram(inJava("Member", "4.4.0")(t))
	for _, protocol := range []string{"classic", "consumer"} {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			resetUnderLoad(t, tg, protocol, java)
		})
	}
}

// replayTrace follows the offsets that a group's members consume. A value is the record's partition and offset.
type replayTrace struct {
	mu        sync.Mutex
	next      [movingPartitions]int64
	jumps     [movingPartitions][]int64
	skipped   []string
	firstJump time.Time
}

func (r *replayTrace) note(value string) {
	var partition, offset int64
	_, _ = fmt.Sscan(value, &partition, &offset)
	r.mu.Lock()
	defer r.mu.Unlock()
	if offset > r.next[partition] {
		r.skipped = append(r.skipped, value)
	}
	if offset < r.next[partition] {
		r.jumps[partition] = append(r.jumps[partition], offset)
		if r.firstJump.IsZero() {
			r.firstJump = time.Now()
		}
	}
	r.next[partition] = offset + 1
}

// reached reports whether each partition is at an offset, and has gone back at least so often.
func (r *replayTrace) reached(offset int64, jumps int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for partition, next := range r.next {
		if next < offset || len(r.jumps[partition]) < jumps {
			return false
		}
	}
	return true
}

func resetUnderLoad(t *testing.T, tg *harness.KafkaTarget, protocol string, java startMember) {
	const resetTo = 5
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	var trace replayTrace
	g := &movingGroup{t: t, tg: tg, client: tg.Connect(t), observe: trace.note}
	g.name = tg.Topic(t, g.client, movingPartitions)
	for _, start := range []startMember{java, autoCommittingFranzMember} {
		g.stops = append(g.stops, start(g, protocol))
		defer g.stops[len(g.stops)-1]()
	}
	g.awaitShared(protocol)

	producer, err := g.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	sent := int64(0)
	stopLoad := g.loop(func(loading context.Context) {
		for tick := time.Tick(50 * time.Millisecond); loading.Err() == nil; <-tick {
			for partition := range int32(movingPartitions) {
				assert.NoError(t, producer.Send(ctx, &mq.Record{Topic: g.name, Partition: partition, Value: fmt.Append(nil, partition, sent)}, nil))
			}
			sent++
		}
		assert.NoError(t, producer.Flush(ctx))
	})
	defer stopLoad()
	harness.Eventually(t, "the members consume", func() bool { return trace.reached(4*resetTo, 0) })

	to := map[int32]int64{}
	for partition := range int32(movingPartitions) {
		to[partition] = resetTo
	}
	resetAt := time.Now()
	require.NoError(t, g.client.ResetGroup(ctx, g.name, g.name, mq.AtOffsets(to)))
	g.awaitShared(protocol)
	stopLoad()
	harness.Eventually(t, "the members have replayed", func() bool { return trace.reached(sent, 1) })

	trace.mu.Lock()
	defer trace.mu.Unlock()
	require.Empty(t, trace.skipped)
	require.GreaterOrEqual(t, trace.firstJump.Sub(resetAt), othersSession)
	for partition, jumps := range trace.jumps { // the rebalance of the returning members may repeat some more
		require.EqualValues(t, resetTo, jumps[0], "partition %d", partition)
		for _, offset := range jumps {
			require.GreaterOrEqual(t, offset, int64(resetTo), "partition %d", partition)
		}
	}
}

// autoCommittingFranzMember commits so often that a commit meets the reset.
func autoCommittingFranzMember(g *movingGroup, protocol string) func() {
	opts := []kgo.Opt{kgo.ConsumerGroup(g.name), kgo.ConsumeTopics(g.name), kgo.AutoCommitInterval(100 * time.Millisecond)}
	if protocol == "consumer" {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	return g.poll(g.tg.Franz(g.t, opts...))
}

// read runs Client.Read up to a transaction's markers, and between times.
func (s *consumerStory) read() {
	s.abortOne()
	offsetsOf := func(from, to mq.Bound) (offsets []int64) {
		for r, err := range s.client.Read(s.ctx, s.topic, from, to) {
			require.NoError(s, err)
			offsets = append(offsets, r.Offset)
		}
		return offsets
	}
	require.Equal(s, []int64{0, 1, 2, 3, 4}, offsetsOf(mq.AtStart(), mq.AtEnd()))
	require.Equal(s, []int64{1, 2}, offsetsOf(mq.AtOffsets(map[int32]int64{0: 1}), mq.AtOffsets(map[int32]int64{0: 3})))

	later := &mq.Record{Topic: s.topic, Timestamp: time.Now().Add(time.Minute)}
	require.NoError(s, s.producer.SendSync(s.ctx, later))
	s.send(s.topic)
	require.Equal(s, []int64{later.Offset}, offsetsOf(mq.AtTime(later.Timestamp), mq.AtEnd()))
	require.Len(s, offsetsOf(mq.AtStart(), mq.AtTime(later.Timestamp)), 6)
}

// abortOne appends an aborted record, and its marker.
func (s *consumerStory) abortOne() {
	producer, abort := transactional(s, s.client, s.topic), errors.New("abort")
	require.ErrorIs(s, producer.Transact(s.ctx, func(tx *mq.Transaction) error {
		return errors.Join(tx.Send(&mq.Record{Topic: s.topic}), producer.Flush(s.ctx), abort)
	}), abort)
	harness.Eventually(s, "the marker is written", func() bool {
		ends, err := s.client.ListStableOffsets(s.ctx, s.topic, mq.OffsetLatest)
		return err == nil && ends[0].Offset == 7
	})
}

// operateGroup counts, awaits and resets a group, which Apache Kafka allows only without members.
func (s *consumerStory) operateGroup() {
	s.abortOne()
	requireLag := func(want int64) {
		lag, err := s.client.GroupLag(s.ctx, s.topic, s.topic)
		require.NoError(s, err)
		require.Equal(s, map[int32]int64{0: want}, lag)
	}
	requireLag(7)
	require.ErrorIs(s, s.client.ResetGroup(s.ctx, s.topic, s.topic, mq.AtStart()), mq.ErrGroupIDNotFound)

	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		member := s.open(mq.ConsumerConfig{Group: s.topic, GroupProtocol: protocol})
		require.NoError(s, member.CommitRecords(s.ctx, harness.ReadN(s, member, 5)...))
		require.NoError(s, s.client.AwaitGroup(s.ctx, s.topic, s.topic))
		err := s.client.ResetGroup(s.ctx, s.topic, s.topic, mq.AtStart())
		require.ErrorIs(s, err, mq.ErrNonEmptyGroup)
		require.ErrorContains(s, err, "stop the members")
		requireLag(2)

		require.NoError(s, member.Shutdown(s.ctx))
		require.NoError(s, s.client.ResetGroup(s.ctx, s.topic, s.topic, mq.AtStart()))
		requireLag(7)
	}
}
