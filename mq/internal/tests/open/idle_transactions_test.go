//go:build integration

package open_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// behindTransaction runs a test with a loop whose ten committed records lie behind another client's transaction. That
// stays open until its timeout, a minute. blocked is what an error should name.
func behindTransaction(t *testing.T, test func(t *idleTest, blocked string)) {
	for kind, blocked := range map[string]string{
		"group": "partition orders/0", "no group": "partition orders/0", "queue": "partition orders/0",
		"delayed": "the delayed messages of queue orders",
	} {
		t.Run(kind, func(t *testing.T) {
			onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
				t.topic("orders", 1)
				other := c.Connect()
				sender := harness.Must(other.NewQueue(mq.JobQueue("orders")))
				send := func(n int, then func() error) error {
					p := harness.Must(other.NewProducer(mq.ProducerConfig{TransactionalID: string(rune('a' + n))}))
					return p.Transact(t.ctx, func(tx *mq.Transaction) (err error) {
						for range n {
							if kind == "delayed" {
								err = errors.Join(err, sender.SendIn(tx, &mq.Message{Key: []byte("same partition"), Delay: time.Second}))
							} else {
								err = errors.Join(err, tx.Send(&mq.Record{Topic: "orders"}))
							}
						}
						return errors.Join(err, p.Flush(t.ctx), then())
					})
				}
				go send(1, func() error { return retry.Sleep(t.ctx, time.Hour) })
				testwait.Sleep(5 * time.Second)
				require.NoError(t, send(10, func() error { return nil }))
				testwait.Sleep(2 * time.Second)

				switch kind {
				case "group", "no group":
					consumer := t.consumer(map[string]string{"group": "billing"}[kind], "orders")
					t.client.Go(func(ctx context.Context) error { return consumer.Handle(ctx, mq.HandleConfig{}, t.event) })
				default:
					jobs := t.queue(mq.JobQueue("orders"))
					t.client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, t.job) })
				}
				test(t, blocked)
			})
		})
	}
}

func TestRunUntilIdleAwaitsRecordsBehindATransaction(t *testing.T) {
	behindTransaction(t, func(t *idleTest, _ string) {
		require.NoError(t, t.client.RunUntilIdle(t.ctx, nil))
		require.EqualValues(t, 10, t.handled.Load())
	})
}

func TestShutdownWhenIdleNamesWhatATransactionBlocks(t *testing.T) {
	behindTransaction(t, func(t *idleTest, blocked string) {
		ctx, cancel := context.WithTimeout(t.ctx, 20*time.Second)
		defer cancel()
		err := t.client.ShutdownWhenIdle(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "an open transaction blocks "+blocked)
	})
}
