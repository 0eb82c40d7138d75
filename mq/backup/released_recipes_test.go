package backup_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// A rate limiter's znode holds the slot that was reserved last, and a semaphore's holds its number of permits.
var recipeZnodes = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		session := recipes.NewSharedSession(c.Ensemble().Connect)
		defer session.Close()
		require.NoError(t, recipes.NewRateLimiter(session, "/limits/report", 24*time.Hour).Wait(t.Context()))

		client := must(session.Client(t.Context()))(t)
		permit := must(recipes.NewSemaphore(client, "/limits/exports", 2).Acquire(t.Context()))(t)
		require.NoError(t, permit.Release(t.Context()))
	},
	check: func(t *testing.T, c gatewayCluster) {
		session := recipes.NewSharedSession(c.Ensemble().Connect)
		defer session.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := recipes.NewRateLimiter(session, "/limits/report", 24*time.Hour).Wait(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded, "today's slot is used")

		client := must(session.Client(t.Context()))(t)
		for range 2 {
			must(recipes.NewSemaphore(client, "/limits/exports", 2).TryAcquire(t.Context()))(t)
		}
		_, err = recipes.NewSemaphore(client, "/limits/exports", 2).TryAcquire(t.Context())
		require.Error(t, err, "both permits are held")
	},
}

// Table.Process has stored a value together with its position in the input.
var processedTable = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		c.CreateTopic("deposits", 1)
		require.Equal(t, 1, c.deposit(t))
	},
	check: func(t *testing.T, c gatewayCluster) {
		require.Equal(t, 2, c.deposit(t))
	},
}

// Table.Process has dead-lettered an input, and has noted the topic of its dead letters in its group's configuration.
var deadInput = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		c.CreateTopic("claims", 1)
		c.CreateTopic("bad-claims", 1)
		client := c.Connect()
		producer := must(client.NewProducer(mq.ProducerConfig{}))(t)
		require.NoError(t, producer.SendSync(t.Context(), &mq.Record{Topic: "claims", Key: []byte("account")}))

		payouts := must(table.Open(t.Context(), client, table.Config[int]{Topic: "payouts"}))(t)
		defer payouts.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		cfg := table.ProcessConfig{Input: "claims", DeadLetters: "bad-claims", DeliveriesMax: 1}
		require.NoError(t, payouts.Process(ctx, cfg, func(*mq.Transaction, *mq.Record, *int) error { return errors.New("no policy") }))
	},
	check: func(t *testing.T, c gatewayCluster) {
		info := must(c.Connect().Queues(t.Context(), "payouts.process"))(t)[0]
		require.Equal(t, "bad-claims", info.DeadLetters)
		require.EqualValues(t, 1, info.Dead)
	},
}

// deposit sends an input that adds one to a balance, and returns the balance when Process has had time for it.
func (c gatewayCluster) deposit(t *testing.T) int {
	client := c.Connect()
	producer := must(client.NewProducer(mq.ProducerConfig{}))(t)
	require.NoError(t, producer.SendSync(t.Context(), &mq.Record{Topic: "deposits", Key: []byte("account")}))

	balances := must(table.Open(t.Context(), client, table.Config[int]{Topic: "balances"}))(t)
	defer balances.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	require.NoError(t, balances.Process(ctx, table.ProcessConfig{Input: "deposits"}, func(_ *mq.Transaction, _ *mq.Record, balance *int) error {
		*balance++
		return nil
	}))
	testwait.Sleep(time.Second)
	return must(balances.Get("account"))(t)
}
