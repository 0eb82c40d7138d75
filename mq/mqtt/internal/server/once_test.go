//go:build integration

package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Sequence ids rely on these two methods of the client.
func TestSendSequenced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, ctx := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), t.Context()
		cluster.CreateTopic("t", 1)
		first, second := cluster.Connect(), cluster.Connect()
		id, err := first.NewProducerID(ctx)
		require.NoError(t, err)
		record := func(value string) *mq.Record { return &mq.Record{Topic: "t", Value: []byte(value)} }
		require.NoError(t, first.SendSequenced(ctx, record("a"), id, 0))
		nowhere := record("a")
		nowhere.Partition = -1
		require.ErrorIs(t, first.SendSequenced(ctx, nowhere, id, 0), mq.ErrUnknownTopicOrPartition)

		cluster.Network.PartitionOneWay(mqtest.Host(1), "")
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, first.SendSequenced(brief, record("b"), id, 1), mq.ErrUnknownOutcome)
		cluster.Heal()
		cluster.Kill(1)
		cluster.Restart(1)
		require.NoError(t, second.SendSequenced(ctx, record("b"), id, 1))

		err = second.SendSequenced(ctx, record("d"), id, 3)
		require.ErrorIs(t, err, mq.ErrOutOfOrderSequenceNumber)
		require.NotErrorIs(t, err, mq.ErrUnknownOutcome)
		require.ErrorIs(t, second.SendSequenced(ctx, &mq.Record{Topic: "t", Partition: 1}, id, 0), mq.ErrUnknownTopicOrPartition)
		require.ErrorIs(t, second.SendSequenced(ctx, &mq.Record{Topic: "none"}, id, 0), mq.ErrUnknownTopicOrPartition)
		require.ErrorContains(t, second.SendSequenced(ctx, record("e"), -1, 0), "negative")
		require.Equal(t, []string{"a", "b"}, mqtest.Values(cluster.Records("t")))
	})
}
