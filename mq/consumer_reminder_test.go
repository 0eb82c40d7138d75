package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

func TestGroupThatNeverCommitsIsLoggedOnce(t *testing.T) {
	withDefaultLog(t, func(ctx context.Context, t *testing.T, client *Client, log *testlog.Buffer) {
		jobQueueWith(ctx, t, client, "orders", "a")
		readOne := func(cfg ConsumerConfig) *Consumer {
			cfg.Topics = []string{"orders"}
			c, err := client.NewConsumer(cfg)
			require.NoError(t, err)
			for _, err := range c.Records(ctx) {
				require.NoError(t, err)
				break
			}
			return c
		}
		readOne(ConsumerConfig{})
		readOne(ConsumerConfig{Group: "automatic", AutoCommitInterval: time.Hour})
		require.NoError(t, readOne(ConsumerConfig{Group: "manual"}).Commit(ctx))
		_, err := client.NewConsumer(ConsumerConfig{Group: "idle", Topics: []string{"orders"}})
		require.NoError(t, err)
		readOne(ConsumerConfig{Group: "running"})
		require.Empty(t, log.String())

		require.NoError(t, readOne(ConsumerConfig{Group: "closed"}).Close())
		require.Equal(t, 1, log.Count("group=closed"))
		testwait.Sleep(commitReminderDelay + time.Second)
		require.Equal(t, 1, log.Count("group=running"))
		require.NoError(t, client.Close())
		require.Equal(t, 2, log.Count("never committed"))
	})
}
