//go:build integration

package open_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// With the record's epoch, the group's next member would take the log for truncated.
func TestCommitBehindAMarkerHasTheMarkersEpoch(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{TransactionalID: "shop"}))
		require.NoError(t, producer.Transact(t.ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(&mq.Record{Topic: "orders"}))
			require.NoError(t, producer.Flush(t.ctx))
			c.Kill(c.Leader("orders", 0))
			return nil
		}))

		consumer := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}, Isolation: mq.ReadCommitted}))
		reading, cancel := context.WithTimeout(t.ctx, 30*time.Second)
		defer cancel()
		var recordEpoch int32
		for r, err := range consumer.Records(reading) {
			if err != nil {
				break
			}
			recordEpoch = r.LeaderEpoch
		}
		require.NoError(t, consumer.Commit(t.ctx))

		committed := harness.Must(t.client.CommittedOffsets(t.ctx, "g"))[mq.TopicPartition{Topic: "orders"}]
		require.Greater(t, committed.Offset, int64(1))
		require.Greater(t, committed.LeaderEpoch, recordEpoch)
	})
}
