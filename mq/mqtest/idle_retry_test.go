package mqtest_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

const poisonBackoff = 10 * time.Minute

// startPoisonJob sends a job that fails every poisonBackoff. The channel gets the time of each delivery.
func startPoisonJob(t *testing.T, client *mq.Client) <-chan time.Time {
	q, err := client.NewQueue(mq.JobQueue("poison"))
	require.NoError(t, err)
	deliveries := make(chan time.Time, 200)
	client.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(context.Context, *mq.Message) error {
			deliveries <- time.Now()
			return mq.RetryAfter(poisonBackoff, errors.New("no such mailbox"))
		})
	})
	require.NoError(t, q.Send(t.Context(), &mq.Message{}))
	return deliveries
}

// onBothKinds runs a test in a bubble on mem:, and under mqtest.
func onBothKinds(t *testing.T, test func(*testing.T, *mq.Client)) {
	t.Run("mem", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			client, err := mq.OpenWith(t.Context(), "mem:", mq.ClientConfig{Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			defer client.Close()
			test(t, client)
		})
	})
	t.Run("mqtest", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, mqtest.Start(t).Connect()) })
	})
}

func TestRetriesLetTheClusterIdle(t *testing.T) {
	onBothKinds(t, func(t *testing.T, client *mq.Client) {
		deliveries := startPoisonJob(t, client)
		last := <-deliveries
		for range 6 {
			at := <-deliveries
			require.WithinDuration(t, last.Add(poisonBackoff), at, 200*time.Millisecond)
			last = at
		}

		testwait.Sleep(poisonBackoff + 20*time.Second)
		awakeMin := 30 // a lone broker that is awake ticks once a second, and a cluster ten times
		if !strings.HasSuffix(t.Name(), "/mem") {
			awakeMin *= 10
		}
		require.Less(t, activeInstants(t, 30*time.Second), awakeMin*2/3)
	})
}

func TestDeadlinesBetweenRetries(t *testing.T) {
	onBothKinds(t, func(t *testing.T, client *mq.Client) {
		ctx, began := t.Context(), time.Now()
		startPoisonJob(t, client)
		sleepUntil := func(d time.Duration) { testwait.Sleep(time.Until(began.Add(d))) }

		cfg := mq.JobQueue("slow")
		cfg.LockDuration = 25 * time.Minute
		slow, err := client.NewQueue(cfg)
		require.NoError(t, err)
		require.NoError(t, slow.Send(ctx, &mq.Message{}))
		redelivered := make(chan time.Duration, 1)
		client.Go(func(ctx context.Context) error {
			for m, err := range slow.Messages(ctx) { // the first delivery is left to its lock
				if err == nil && m.Deliveries == 2 {
					redelivered <- time.Since(began)
					return m.Settle(ctx, nil)
				}
			}
			return nil
		})

		unread := newMailQueue(t, client)
		require.NoError(t, unread.Declare(ctx))
		require.NoError(t, unread.Send(ctx, &mq.Message{TTL: 45 * time.Minute}))

		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 1, Configs: map[string]string{"retention.ms": "3600000"}}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "events"}))
		first := func(topic string, at int64) int64 {
			offsets, err := client.ListOffsets(ctx, topic, at)
			require.NoError(t, err)
			return offsets[0].Offset
		}

		session, err := client.ConnectZookeeper(ctx)
		require.NoError(t, err)
		defer session.Close()
		_, err = session.Create(ctx, "/lock", nil, zk.Ephemeral)
		require.NoError(t, err)

		require.InDelta(t, 25*time.Minute, <-redelivered, float64(5*time.Second))
		sleepUntil(45*time.Minute - 2*time.Second)
		require.Zero(t, first("dlq.mail", mq.OffsetLatest))
		sleepUntil(45*time.Minute + 2*time.Second)
		require.EqualValues(t, 1, first("dlq.mail", mq.OffsetLatest))
		sleepUntil(59 * time.Minute)
		require.Zero(t, first("events", mq.OffsetEarliest))
		sleepUntil(66 * time.Minute) // log.retention.check.interval.ms is five minutes
		require.EqualValues(t, 1, first("events", mq.OffsetEarliest))
		require.NoError(t, session.Delete(ctx, "/lock", 0), "the session has lasted")
	})
}

func TestFailoverBetweenRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		deliveries := startPoisonJob(t, c.Connect())
		<-deliveries
		<-deliveries
		last := <-deliveries
		testwait.Sleep(3 * time.Second)
		require.True(t, memnet.Pace(c.Network).Idle())
		c.Kill(c.Leader("poison", 0))
		require.WithinDuration(t, last.Add(poisonBackoff), <-deliveries, time.Second)
	})
}

func TestFaultSeesTheHeartbeatsOfASteadyReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		client := c.Connect()
		receiveMail(client, newMailQueue(t, client))
		testwait.Sleep(5 * time.Minute)

		var named, nameless atomic.Int32
		c.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{When: func(r *mqtest.Request) bool {
			if r.Body.(*kmsg.ShareGroupHeartbeatRequest).GroupID == "mail" {
				named.Add(1)
			} else {
				nameless.Add(1)
			}
			return false
		}})
		testwait.Sleep(time.Minute)
		require.InDelta(t, 12, named.Load(), 1)
		require.Zero(t, nameless.Load())
	})
}
