package mqtest_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// In a bubble only timers move the clock, so the virtual time of a step is what a test in real time would sleep.

// odd is a wait that ends between the instants of all periodic timers.
const odd = 20*time.Second + 137*time.Millisecond

func requireQuick(t *testing.T, limit time.Duration, step func()) {
	t.Helper()
	testwait.Sleep(odd)
	began := time.Now()
	step()
	require.LessOrEqual(t, time.Since(began), limit)
}

func TestGroupsOfATestWaitForNoTimer(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolConsumer, mq.GroupProtocolClassic} {
		t.Run(fmt.Sprint(protocol), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := mqtest.Start(t)
				c.CreateTopic("orders", 2)
				handled := make(chan string, 10)
				join := func() *mq.Consumer {
					client := c.Connect()
					consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders", "refunds"}, GroupProtocol: protocol})
					require.NoError(t, err)
					client.Go(func(ctx context.Context) error {
						return consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
							handled <- r.Topic
							return nil
						})
					})
					return consumer
				}
				join()

				requireQuick(t, 10*time.Millisecond, func() {
					c.Produce("orders", "tea")
					c.WaitCaughtUp("billing")
					require.Equal(t, "orders", <-handled)
				})
				requireQuick(t, 10*time.Millisecond, func() {
					c.Produce("refunds", "tea")
					require.Equal(t, "refunds", <-handled)
				})
				requireQuick(t, 10*time.Millisecond, func() {
					second := join()
					for len(second.Assignment()) == 0 {
						testwait.Sleep(time.Millisecond)
					}
				})
			})
		})
	}
}

// rejoinMax allows for one repeated join, which takes 50 ms: a controller that hears of a broker's return later than
// the leader does takes it out of the ISR again.
const rejoinMax = 100 * time.Millisecond

func TestRestartedBrokerOfATestIsInSyncAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
		require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "orders", Partitions: 1, Replicas: 3}))
		follower := c.WaitLeader("orders", 0)%3 + 1
		c.Kill(follower)
		c.WaitInSync("orders", 0, 2)
		c.Produce("orders", "tea")

		requireQuick(t, rejoinMax, func() {
			c.Restart(follower)
			c.WaitInSync("orders", 0, 3)
		})
		c.Kill(follower)
		c.WaitInSync("orders", 0, 2)
		began := time.Now()
		c.Restart(follower)
		c.WaitInSync("orders", 0, 3)
		require.LessOrEqual(t, time.Since(began), rejoinMax)
	})
}

func TestLongWaitNoticesAChangeInZookeeperAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		client := c.Connect()
		created := make(chan error, 1)
		began := time.Now()
		time.AfterFunc(odd, func() { created <- client.CreateTopic(t.Context(), mq.TopicSpec{Name: "orders", Partitions: 1}) })
		c.WaitLeader("orders", 0)
		require.LessOrEqual(t, time.Since(began), odd+50*time.Millisecond)
		require.NoError(t, <-created)
	})
}

func TestCancelInATestReachesARunningJobAtOnce(t *testing.T) {
	for _, concurrency := range []int{1, 8} {
		synctest.Test(t, func(t *testing.T) {
			client := mqtest.Start(t).Connect()
			cfg := mq.JobQueue("export")
			cfg.Concurrency = concurrency
			jobs, err := client.NewQueue(cfg)
			require.NoError(t, err)
			cause := make(chan error, 1)
			client.Go(func(ctx context.Context) error {
				return jobs.Receive(ctx, func(ctx context.Context, _ *mq.Message) error {
					<-ctx.Done()
					cause <- context.Cause(ctx)
					return nil
				})
			})
			require.NoError(t, jobs.Send(t.Context(), &mq.Message{ID: "17"}))

			requireQuick(t, 50*time.Millisecond, func() {
				_, err := jobs.Cancel(t.Context(), "17")
				require.NoError(t, err)
				require.ErrorIs(t, <-cause, mq.ErrCancelled)
			})
		})
	}
}
