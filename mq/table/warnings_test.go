package table_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func TestKeyInAnotherPartitionIsLoggedOnce(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(2, false)
		var log testlog.Buffer
		client := must(s.cluster.ConnectWith(s.ctx, mq.ClientConfig{Logger: log.Logger()}))
		defer client.Close()
		tb := s.openWith(client)
		require.NoError(s, tb.Put(s.ctx, "k", 1))
		require.Empty(s, log.String())

		tombstone := mq.Record{Topic: "t", Key: []byte("k")}
		tombstone.Partition = 1 - mq.DefaultPartitioner(&tombstone, 2, 0)
		foreign := must(s.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
		for range 3 {
			require.NoError(s, foreign.SendSync(s.ctx, new(tombstone)))
			require.NoError(s, tb.Sync(s.ctx))
		}
		require.Equal(s, 1, log.Count("where it would not write it"))
	})
}

func TestErrTellsOfADeletedTopic(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		idle, syncing, deleting := s.open(), s.open(), s.open()
		require.NoError(s, s.client.DeleteTopics(s.ctx, "t"))

		require.Error(s, deleting.Delete(s.ctx, "k"))
		require.ErrorIs(s, deleting.Err(), mq.ErrUnknownTopicOrPartition)
		require.Error(s, syncing.Sync(s.ctx))
		require.ErrorIs(s, syncing.Err(), mq.ErrUnknownTopicOrPartition)
		testwait.Sleep(5500 * time.Millisecond)
		require.ErrorIs(s, idle.Err(), mq.ErrUnknownTopicOrPartition)
	})
}
