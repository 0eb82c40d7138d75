//go:build integration

package client_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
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

// The producer sends nothing in between, so no response can tell it.
func TestIdleProducerLearnsOfAddedPartitions(t *testing.T) {
	for _, brokers := range []int{1, 3} {
		harness.WithClient(t, mq.ClusterConfig{Brokers: brokers}, func(ctx context.Context, t *testing.T, cluster *mq.Cluster, operator *mq.Client) {
			require.NoError(t, operator.CreateTopic(ctx, mq.TopicSpec{Name: "visits", Partitions: 1}))
			other := harness.Must(cluster.Connect(ctx))
			defer other.Close()
			producer := harness.Must(other.NewProducer(mq.ProducerConfig{}))
			r := &mq.Record{Topic: "visits", Key: []byte("t17")}
			require.NoError(t, producer.SendSync(ctx, r))
			testwait.Sleep(10 * time.Second)

			require.NoError(t, operator.CreatePartitions(ctx, "visits", 16))
			testwait.Sleep(5 * time.Second)
			require.NoError(t, producer.SendSync(ctx, r))
			require.NotZero(t, r.Partition)
			require.Equal(t, mq.DefaultPartitioner(r, 16, 0), r.Partition)
		})
	}
}

func TestOrderedJobsKeepTheirTopicFromGrowing(t *testing.T) {
	for name, cfg := range map[string]mq.QueueConfig{
		"declared": mq.JobQueue("access"), "only sent to": mq.JobQueue("access"), "subscriber": mq.EventQueue("audit", "access"),
		"only the sender orders": mq.JobQueue("access"),
	} {
		harness.WithClient(t, mq.ClusterConfig{Brokers: 2}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
			cfg.OrderByKey = name != "only the sender orders"
			q := harness.Must(c.NewQueue(cfg))
			if name != "only sent to" {
				require.NoError(t, q.Declare(ctx))
			}
			cfg.OrderByKey = name != "declared"
			sender := harness.Must(c.NewQueue(cfg))
			require.NoError(t, sender.Send(ctx, &mq.Message{Key: []byte("ann")}, &mq.Message{Key: []byte("bob"), Delay: time.Hour}))
			harness.JobQueueWith(ctx, t, c, "mail", "without order")

			err := c.CreatePartitions(ctx, "access", 9)
			require.ErrorIs(t, err, mq.ErrPolicyViolation, name)
			require.ErrorContains(t, err, "queue "+cfg.Name+" has unfinished jobs with OrderByKey")
			require.NoError(t, c.CreatePartitions(ctx, "mail", 9))

			c.Go(func(ctx context.Context) error {
				return q.Receive(ctx, func(context.Context, *mq.Message) error { return nil })
			})
			testwait.Sleep(5 * time.Second)
			require.NoError(t, c.CreatePartitions(ctx, "access", 9), "only the delayed job is left")
		})
	}
}

func TestOrderedJobBehindABacklogKeepsItsTopicFromGrowing(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("mail")
		plain := t.Queue(cfg)
		require.NoError(t, plain.Declare(t.Ctx))
		require.NoError(t, plain.Send(t.Ctx, harness.JobsOfSize(200, 50_000)...)) // many pages in every partition
		partitions := len(harness.Must(t.Client.DescribeTopic(t.Ctx, "mail")).Partitions)
		require.NoError(t, t.Client.CreatePartitions(t.Ctx, "mail", partitions+1))

		require.NoError(t, plain.Send(t.Ctx, &mq.Message{Key: []byte("ann"), Value: make([]byte, 600_000)}))
		cfg.OrderByKey = true
		require.NoError(t, t.Queue(cfg).Send(t.Ctx, &mq.Message{Key: []byte("ann")}))
		require.ErrorIs(t, t.Client.CreatePartitions(t.Ctx, "mail", partitions+2), mq.ErrPolicyViolation)
	})
}
