package mq

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

func TestJobQueueRetriesForAboutADay(t *testing.T) {
	cfg := JobQueue("mail")
	var total time.Duration
	for delivery := 1; delivery < cfg.DeliveriesMax; delivery++ {
		_, wait := retryPolicy(errors.New("down"), delivery, cfg.RetryBackoff, cfg.RetryBackoffMax)
		require.LessOrEqual(t, wait, 10*time.Minute)
		total += wait
	}
	require.InDelta(t, 24, total.Hours(), 1)
}

func TestJobsAndDeadLettersOutlastRetention(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		brief := Config{LogRetention: 10 * time.Second, LogRetentionCheckInterval: time.Second}
		cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Broker: brief})
		var log testlog.Buffer
		client, err := cluster.ConnectWith(ctx, ClientConfig{Logger: log.Logger()})
		require.NoError(t, err)
		defer client.Close()
		start := func(topic string) int64 {
			offsets, err := client.ListOffsets(ctx, topic, OffsetEarliest)
			require.NoError(t, err)
			return offsets[0].Offset
		}

		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "existing"}))
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "limited", Configs: map[string]string{"retention.ms": "10000"}}))
		jobQueueWith(ctx, t, client, "existing", "a")
		jobQueueWith(ctx, t, client, "limited", "a")
		q := jobQueueWith(ctx, t, client, "mail", "a")
		testwait.Sleep(time.Minute)
		require.Zero(t, start("existing"))
		require.EqualValues(t, 1, start("limited"))
		require.Equal(t, 1, log.Count("topic limited may lose jobs"))

		failing, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		deliveries := 0
		require.NoError(t, q.Receive(failing, func(context.Context, *Message) error {
			deliveries++
			return RetryAfter(0, errors.New("down"))
		}))
		require.Equal(t, 150, deliveries)
		require.EqualValues(t, 1, start("mail"), "the finished job is deleted")

		_, err = q.Redrive(ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, takeJobs(ctx, t, client, "mail"))
		require.Zero(t, log.Count("does less"))
	})
}

func TestJobQueueRecoversFromAnOutage(t *testing.T) {
	if testing.Short() {
		t.Skip("makes 500,000 deliveries")
	}
	inBubble(t, 2*time.Hour, func(ctx context.Context, t *testing.T) {
		client, log := openBus(ctx, t, "mem:")
		q := jobQueueWith(ctx, t, client, "mail")
		jobs := make([]*Message, 50_000)
		for i := range jobs {
			jobs[i] = &Message{}
		}
		require.NoError(t, q.Send(ctx, jobs...))

		var recovered atomic.Bool
		var finished atomic.Int64
		result := make(chan error, 1)
		go func() {
			result <- q.Receive(ctx, func(context.Context, *Message) error {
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
		require.NoError(t, q.Send(ctx, &Message{Value: []byte("fresh")}))
		testwait.Sleep(10*time.Minute + time.Second)
		require.EqualValues(t, len(jobs)+1, finished.Load())
		require.NoError(t, client.Shutdown(ctx))
		require.NoError(t, <-result)
		require.Zero(t, log.Count("given up"))
	})
}
