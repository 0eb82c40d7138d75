package periodic

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// runFor runs a schedule named "report" on a topic, for a span of virtual time.
func runFor(t *testing.T, client *mq.Client, topic string, cfg Config, span time.Duration, log *testlog.Buffer) {
	ctx, cancel := context.WithTimeout(t.Context(), span)
	defer cancel()
	q, err := client.NewQueue(mq.QueueConfig{Name: topic, Topic: topic})
	assert.NoError(t, err)
	cfg.Name, cfg.Logger = "report", log.Logger()
	assert.NoError(t, Run(ctx, client, q, cfg))
}

func TestSecondScheduleOfAClientIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
		var log testlog.Buffer
		var running sync.WaitGroup
		for range 2 {
			running.Go(func() { runFor(t, client, "jobs", Config{Every: time.Second}, 5*time.Second, &log) })
		}
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		other := Config{Name: "report", Every: time.Second}
		for _, other.Message = range []mq.Message{{ID: "tenant-b"}, {Delay: time.Minute}, {Subject: "other"}} {
			require.ErrorContains(t, Run(ctx, client, jobs(t, client), other), "a different schedule already runs")
		}
		running.Wait()
		runFor(t, client, "jobs", other, time.Second, &log)
	})
}

func TestIDIsRefusedOnceTheQueueHasADuplicateWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		sender := jobs(t, client)
		result := make(chan error, 1)
		go func() {
			result <- Run(ctx, client, sender, Config{Name: "report", Every: time.Second, Message: mq.Message{ID: "report"}})
		}()
		testwait.Sleep(3 * time.Second)
		require.Empty(t, result)

		cfg := sender.Config()
		cfg.DuplicateWindow = time.Hour
		receiver, err := client.NewQueue(cfg)
		require.NoError(t, err)
		require.NoError(t, receiver.Declare(ctx))
		require.ErrorIs(t, <-result, errSameID)
	})
}

func TestSchedulesOfTwoClientsWithOneNameAreLogged(t *testing.T) {
	first := Config{Every: 5 * time.Second}
	for name, c := range map[string]struct {
		topic  string
		second Config
		warns  bool
	}{
		"equal":           {"jobs", first, false},
		"another topic":   {"mail", first, true},
		"another message": {"jobs", Config{Every: first.Every, Message: mq.Message{Subject: "other"}}, true},
		"other times":     {"jobs", Config{Every: 2 * first.Every}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
				client := cluster.Connect()
				var logs [2]testlog.Buffer
				var running sync.WaitGroup
				running.Go(func() { runFor(t, client, "jobs", first, 30*time.Second, &logs[0]) })
				testwait.Sleep(time.Second)
				runFor(t, cluster.Connect(), c.topic, c.second, 29*time.Second, &logs[1])
				running.Wait()

				a, b := logs[0].Count("same Config.Name"), logs[1].Count("same Config.Name")
				require.Equal(t, c.warns, a+b > 0)
				require.LessOrEqual(t, max(a, b), 1)
			})
		})
	}
}

func TestChangedScheduleIsNoRival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
		var log testlog.Buffer
		runFor(t, client, "jobs", Config{Every: time.Second}, 3500*time.Millisecond, &log)
		runFor(t, client, "mail", Config{Every: 2 * time.Second}, 5*time.Second, &log)
		require.Empty(t, log.String())
	})
}

func TestTTLKeepsTicksFromPilingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
		q, err := client.NewQueue(mq.QueueConfig{Name: "jobs", Topic: "jobs"})
		require.NoError(t, err)
		require.NoError(t, q.Declare(t.Context()))
		const every = 10 * time.Second
		testwait.Sleep(time.Until(time.Now().Truncate(every).Add(every + time.Second)))
		runFor(t, client, "jobs", Config{Every: every, Message: mq.Message{TTL: every}}, 6*every, &testlog.Buffer{})

		ctx, cancel := context.WithTimeout(t.Context(), every/2)
		defer cancel()
		var runs atomic.Int32
		require.NoError(t, q.Receive(ctx, func(context.Context, *mq.Message) error {
			runs.Add(1)
			return nil
		}))
		require.EqualValues(t, 1, runs.Load())
	})
}
