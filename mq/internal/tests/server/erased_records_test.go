//go:build integration && unix

package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The leader of a quiet topic is cut off with the first record of its epoch, and keeps running. The others erase the
// topic's records and restart. The former leader then has the best log.
func TestErasedRecordsDoNotReturnWithACutOffLeader(t *testing.T) {
	withFillingCluster(t, 3, mq.ProducerConfig{}, func(t *testing.T, c fillingCluster) {
		for _, id := range []int32{1, 2, 3} {
			c.Stop(id)
			c.Restart(id)
			c.WaitInSync("t", 0, 3)
		}
		leader := c.WaitLeader("t", 0)
		producer, err := c.Connect().NewProducer(mq.ProducerConfig{DisableIdempotence: true})
		require.NoError(t, err)
		others := []int32{leader%3 + 1, (leader+1)%3 + 1}
		for _, id := range others {
			c.Network.Partition(mqtest.Host(leader), mqtest.Host(id))
		}
		brief, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, producer.SendSync(brief, largeRecord("unreplicated")), mq.ErrUnknownOutcome)
		require.NoError(t, producer.Close())
		replicas, err := c.Broker(leader).Replicas("t")
		require.NoError(t, err)
		require.EqualValues(t, 2, replicas[0].LogEnd)
		c.Isolate(leader)
		c.WaitLeader("t", 0, leader)
		testwait.Sleep(20 * time.Second)

		_, err = c.Connect().DeleteRecords(t.Context(), "t", map[int32]int64{0: 1})
		require.NoError(t, err)
		for _, id := range others {
			c.Stop(id)
		}
		c.Heal()
		testwait.Sleep(20 * time.Second)
		for _, id := range others {
			c.Restart(id)
		}
		c.WaitInSync("t", 0, 3)

		starts, err := c.Connect().ListOffsets(t.Context(), "t", mq.OffsetEarliest)
		require.NoError(t, err)
		require.EqualValues(t, 1, starts[0].Offset)
	})
}
