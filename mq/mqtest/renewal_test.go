package mqtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// An administrator deletes or resets a group while a consumer's renewal of its offsets is on the way.
func TestRenewalUndoesNothing(t *testing.T) {
	tp := mq.TopicPartition{Topic: "t"}
	for name, want := range map[string]map[mq.TopicPartition]mq.CommittedOffset{"deletion": {}, "reset": {tp: {Offset: 7, LeaderEpoch: -1}}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{OffsetsRetention: time.Minute}})
				c.CreateTopic("t", 1)
				admin, ctx := c.Connect(), t.Context()
				consumer, err := c.Connect().NewConsumer(mq.ConsumerConfig{
					Group: "g", Partitions: map[mq.TopicPartition]int64{tp: mq.OffsetCommitted}, AutoCommitInterval: time.Second,
				})
				require.NoError(t, err)
				defer consumer.Close()
				testwait.Sleep(20 * time.Second)

				renewal := c.Inject(kmsg.OffsetCommit, mqtest.Fault{Hold: true})
				renewal.Wait(1)
				if len(want) == 0 {
					require.NoError(t, admin.DeleteGroups(ctx, "g"))
				} else {
					require.NoError(t, admin.CommitOffsets(ctx, "g", want))
				}
				renewal.Remove()
				testwait.Sleep(20 * time.Second)

				got, err := admin.CommittedOffsets(ctx, "g")
				require.NoError(t, err)
				require.Equal(t, want, got)
			})
		})
	}
}
