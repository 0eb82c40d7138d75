//go:build integration

package client_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
)

func TestProducerWarnsWhenAddedPartitionsMoveItsKeys(t *testing.T) {
	for warnings, key := range [][]byte{nil, []byte("ann")} {
		harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, log *harness.Lines) {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "visits", Partitions: 2}))
			producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
			require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "visits", Key: key}))
			require.NoError(t, t.Client.CreatePartitions(t.Ctx, "visits", 6))
			for range 2 {
				require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "visits", Key: key}))
			}
			require.Equal(t, warnings, strings.Count(strings.Join(log.Take(), "\n"), "moves keys to other partitions"))
		})
	}
}
