package kafkaclients

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// TestConsumersOnApache tries the rules of mq.Consumer that the client keeps by itself, or that depend on the broker.
func TestConsumersOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	side := harness.StartKraftKafkas(t, "4.4.0", 1)
	target := &harness.KafkaTarget{Seeds: side.Addrs, Brokers: 1, Replication: 1}
	for name, story := range map[string]func(*consumerStory){
		"a stop in mid-record": (*consumerStory).stopInMidRecord,
		"CommitRecords":        (*consumerStory).commitRecords,
		"latest is now":        (*consumerStory).latestIsNow,
		"a static member":      (*consumerStory).staticMember,
		"stored positions":     (*consumerStory).storedPositions,
		"Read":                 (*consumerStory).read,
		"operating a group":    (*consumerStory).operateGroup,
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			client := target.Connect(t)
			producer, err := client.NewProducer(mq.ProducerConfig{})
			require.NoError(t, err)
			s := &consumerStory{t, ctx, target, client, producer, target.Topic(t, client, 1)}
			for range 5 {
				s.send(s.topic)
			}
			story(s)
		})
	}
}

// consumerStory has a topic with five records, whose name is also that of the group.
type consumerStory struct {
	*testing.T
	ctx      context.Context
	target   *harness.KafkaTarget
	client   *mq.Client
	producer *mq.Producer
	topic    string
}

func (s *consumerStory) send(topic string) (offset int64) {
	r := &mq.Record{Topic: topic}
	require.NoError(s, s.producer.SendSync(s.ctx, r))
	return r.Offset
}

func (s *consumerStory) open(cfg mq.ConsumerConfig) *mq.Consumer {
	if cfg.Topics == nil {
		cfg.Topics = []string{s.topic}
	}
	c, err := s.client.NewConsumer(cfg)
	require.NoError(s, err)
	return c
}

func (s *consumerStory) committed() int64 {
	offsets, err := s.client.CommittedOffsets(s.ctx, s.topic)
	require.NoError(s, err)
	return offsets[mq.TopicPartition{Topic: s.topic}].Offset
}

func (s *consumerStory) stopInMidRecord() {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		c := s.open(mq.ConsumerConfig{Group: s.topic, GroupProtocol: protocol})
		ctx, stop := context.WithCancel(s.ctx)
		for r, err := range c.Records(ctx) {
			require.NoError(s, err)
			if r.Offset >= 2 {
				stop()
				break
			}
		}
		stop()
		require.NoError(s, c.Commit(s.ctx))
		require.NoError(s, c.Shutdown(s.ctx))
		require.EqualValues(s, 2, s.committed())
	}
}

func (s *consumerStory) commitRecords() {
	c := s.open(mq.ConsumerConfig{Group: s.topic})
	var handled []*mq.Record
	for r, err := range c.Records(s.ctx) {
		require.NoError(s, err)
		require.NoError(s, c.CommitRecords(s.ctx, r))
		require.Equal(s, r.Offset+1, s.committed())
		handled = append(handled, r)
		if len(handled) == 3 {
			break
		}
	}
	require.NoError(s, c.CommitRecords(s.ctx, handled[0]))
	require.EqualValues(s, 3, s.committed(), "a commit does not move back")
}

// Each member handles batches until it has caught up. The record at offset 3 is invalid in the first topic.
func (s *consumerStory) storedPositions() {
	var mu sync.Mutex
	var position string
	var stored []int64
	invalid := int64(3)
	load := func(context.Context, string) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		return position, nil
	}
	store := func(ctx context.Context, batch []*mq.Record) error {
		update, err := mq.Checkpoint(ctx)
		mu.Lock()
		defer mu.Unlock()
		if err != nil || update.Old != position {
			return errors.Join(errors.New("fenced"), err)
		}
		if batch[0].Offset <= invalid && invalid <= batch[len(batch)-1].Offset {
			return mq.Reject(nil)
		}
		position = update.New
		for _, r := range batch {
			stored = append(stored, r.Offset)
		}
		return nil
	}
	catchUp := func(want ...int64) {
		c := s.open(mq.ConsumerConfig{Group: s.topic, LoadPosition: load})
		defer c.Close()
		ctx, stop := context.WithCancel(s.ctx)
		result := make(chan error, 1)
		go func() { result <- c.HandleBatch(ctx, mq.HandleConfig{DeadLetters: s.topic + "-dead"}, store) }()
		err := c.Sync(s.ctx)
		stop()
		require.NoError(s, errors.Join(err, <-result))
		require.Equal(s, want, stored)
		stored = nil
	}

	catchUp(0, 1, 2, 4)
	require.EqualValues(s, 5, s.committed())
	require.ErrorIs(s, s.client.ResetGroup(s.ctx, s.topic, s.topic, mq.AtStart()), errors.ErrUnsupported)
	s.send(s.topic)
	catchUp(5)
	position = "" // the database is cleared
	catchUp(0, 1, 2, 4, 5)

	invalid = -1
	require.NoError(s, s.client.DeleteTopics(s.ctx, s.topic))
	testwait.Until(s, "the topic is created again", func() bool {
		return s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: s.topic, Partitions: 1}) == nil
	})
	for range 7 {
		s.send(s.topic)
	}
	catchUp(0, 1, 2, 3, 4, 5, 6)
}

func (s *consumerStory) latestIsNow() {
	requireNext := func(c *mq.Consumer) {
		offset := s.send(s.topic)
		require.Equal(s, offset, harness.ReadN(s, c, 1)[0].Offset)
	}
	for _, group := range []string{"", "", "", s.topic} {
		c := s.open(mq.ConsumerConfig{Group: group, AutoOffsetReset: mq.ResetLatest})
		requireNext(c)
		s.send(s.topic)
		require.NoError(s, c.Seek(mq.TopicPartition{Topic: s.topic}, mq.OffsetLatest))
		requireNext(c)
		require.NoError(s, c.Close())
	}
}

// The member that restarts with other topics is not the group's leader. Apache Kafka keeps its assignment.
func (s *consumerStory) staticMember() {
	leaders, added := s.target.Topic(s.T, s.client, 1), s.target.Topic(s.T, s.client, 1)
	s.send(leaders)
	s.send(added)
	var revocations atomic.Int32
	harness.ReadN(s, s.open(mq.ConsumerConfig{
		Group: s.topic, InstanceID: "leader", Topics: []string{leaders},
		OnRevoked: func(context.Context, *mq.Consumer, []mq.TopicPartition) { revocations.Add(1) },
	}), 1)

	for _, topics := range [][]string{{s.topic}, {s.topic, added}, {added}} {
		c := s.open(mq.ConsumerConfig{Group: s.topic, InstanceID: "restarting", Topics: topics})
		testwait.Within(s, 30*time.Second, "the member has its topics", func() bool {
			return slices.EqualFunc(c.Assignment(), topics, func(tp mq.TopicPartition, topic string) bool { return tp.Topic == topic })
		})
		require.NoError(s, c.Close())
	}

	before := revocations.Load()
	harness.ReadN(s, s.open(mq.ConsumerConfig{Group: s.topic, InstanceID: "restarting", Topics: []string{added}}), 1)
	require.Equal(s, before, revocations.Load(), "a restart with the same topics causes no rebalance")
}
