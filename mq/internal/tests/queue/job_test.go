//go:build integration

package queue_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestJobsAndDeadLettersOutlastRetention(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		brief := mq.Config{LogRetention: 10 * time.Second, LogRetentionCheckInterval: time.Second}
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: brief})
		var log testlog.Buffer
		client, err := cluster.ConnectWith(ctx, mq.ClientConfig{Logger: log.Logger()})
		require.NoError(t, err)
		defer client.Close()
		start := func(topic string) int64 {
			offsets, err := client.ListOffsets(ctx, topic, mq.OffsetEarliest)
			require.NoError(t, err)
			return offsets[0].Offset
		}

		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "existing"}))
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "limited", Configs: map[string]string{"retention.ms": "10000"}}))
		harness.JobQueueWith(ctx, t, client, "existing", "a")
		harness.JobQueueWith(ctx, t, client, "limited", "a")
		q := harness.JobQueueWith(ctx, t, client, "mail", "a")
		testwait.Sleep(time.Minute)
		require.Zero(t, start("existing"))
		require.Zero(t, start("limited"))
		require.Zero(t, log.Count("may lose jobs"))

		failing, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		deliveries := 0
		require.NoError(t, q.Receive(failing, func(context.Context, *mq.Message) error {
			deliveries++
			return mq.RetryAfter(0, errors.New("down"))
		}))
		require.Equal(t, 150, deliveries)
		require.EqualValues(t, 1, start("mail"), "the finished job is deleted")

		_, err = q.Redrive(ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, client, "mail"))
		require.Zero(t, log.Count("does less"))
	})
}

func TestJobQueueRecoversFromAnOutage(t *testing.T) {
	if testing.Short() {
		t.Skip("makes 500,000 deliveries")
	}
	harness.InBubble(t, 2*time.Hour, func(ctx context.Context, t *testing.T) {
		client, log := harness.OpenBus(ctx, t, "mem:")
		q := harness.JobQueueWith(ctx, t, client, "mail")
		jobs := make([]*mq.Message, 50_000)
		if sim.Sampled() {
			jobs = jobs[:5000]
		}
		for i := range jobs {
			jobs[i] = &mq.Message{}
		}
		require.NoError(t, q.Send(ctx, jobs...))

		var recovered atomic.Bool
		var finished atomic.Int64
		result := make(chan error, 1)
		go func() {
			result <- q.Receive(ctx, func(context.Context, *mq.Message) error {
				if !recovered.Load() {
					return errors.New("down")
				}
				finished.Add(1)
				return nil
			})
		}()
		testwait.Sleep(5 * time.Minute)
		require.Zero(t, log.Count("reached its limit of unfinished messages"))

		recovered.Store(true)
		require.NoError(t, q.Send(ctx, &mq.Message{Value: []byte("fresh")}))
		testwait.Sleep(10*time.Minute + time.Second)
		require.EqualValues(t, len(jobs)+1, finished.Load())
		require.NoError(t, client.Shutdown(ctx))
		require.NoError(t, <-result)
		require.Zero(t, log.Count("a message is dead-lettered"))
	})
}
