//go:build integration

package open_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests show what RunUntilIdle makes of the jobs that reach no handler.

// runJobs sends jobs under RunUntilIdle, beside a worker that takes a second for each.
func (t *keepTest) runJobs(cfg mq.QueueConfig, jobs ...*mq.Message) error {
	q := t.queue(cfg)
	t.client.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, time.Second) })
	})
	return t.client.RunUntilIdle(t.ctx, func(ctx context.Context) error { return q.Send(ctx, jobs...) })
}

//ci:race
func TestCommandFailsAfterExpiredJobs(t *testing.T) {
	for _, cfg := range []mq.QueueConfig{mq.JobQueue("mail"), {Name: "mail"}} {
		withService(t, "file:", "", func(t *keepTest) {
			jobs := harness.Numbered(30)
			for _, job := range jobs {
				job.TTL = 10 * time.Second
			}
			require.ErrorContains(t, t.runJobs(cfg, jobs...), "messages of queue mail have expired")
		})
	}
}

func TestCommandFailsAfterExpiredJobsOfAReceiverInMain(t *testing.T) {
	for _, address := range []string{"mem:", "file:"} {
		for _, ttl := range []time.Duration{time.Second, time.Hour} {
			withService(t, address, "", func(t *keepTest) {
				err := t.client.RunUntilIdle(t.ctx, func(ctx context.Context) error {
					q := t.queue(mq.QueueConfig{Name: "mail"})
					defer q.Close()
					require.NoError(t, q.Send(ctx, &mq.Message{}, &mq.Message{TTL: ttl}))
					ctx, cancel := context.WithTimeout(ctx, time.Minute)
					defer cancel()
					return q.Receive(ctx, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, 3*time.Second) })
				})
				if ttl == time.Hour {
					require.NoError(t, err)
					return
				}
				require.ErrorContains(t, err, "messages of queue mail have expired")
			})
		}
	}
}

func TestCommandFailsAfterJobsThatExpiredBeforeTheirWorkerStarted(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		t.declare(mq.JobQueue("mail"))
		t.send(mq.JobQueue("mail"), &mq.Message{TTL: time.Second})
		t.pass(time.Hour)
		require.ErrorContains(t, t.runJobs(mq.JobQueue("mail"), &mq.Message{}), "messages of queue mail have expired")
	})
}

func TestCommandDoesNotWaitForALateWorker(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		mails := mq.JobQueue("notices")
		mails.Filter.Subjects = []string{"mail"}
		began := time.Now()
		err := t.runJobs(mails, &mq.Message{Subject: "sms"}, &mq.Message{Subject: "mail"})
		require.ErrorContains(t, err, "queue notices has jobs that match no worker's filter")
		require.Less(t, time.Since(began), time.Minute)

		t.client, t.log = harness.OpenBus(t.ctx, t.T, t.address)
		require.Equal(t, 1, t.work(mq.JobQueue("notices")))
	})
}

func TestBrokerInMemoryKeepsOnlyRecentEvents(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		shipping := mq.EventQueue("shipping", "orders")
		t.publish("orders", 10)
		require.Equal(t, 10, t.work(shipping))
		require.Equal(t, 10, t.work(mq.EventQueue("billing", "orders")))
		harness.Must(t.queue(mq.EventQueue("billing", "orders")).Delete(t.ctx))

		for range 40 {
			t.send(shipping, &mq.Message{Value: harness.Noise(100_000)})
		}
		require.Equal(t, 40, t.work(shipping))
		require.Less(t, t.left("orders"), 25)
	})
}
