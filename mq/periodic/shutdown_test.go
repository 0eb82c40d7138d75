package periodic

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func TestClientShutdownEndsRun(t *testing.T) {
	for _, after := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			client, err := mq.Open(t.Context(), "mem:")
			require.NoError(t, err)
			q := jobs(t, client)
			result := make(chan error, 1)
			go func() { result <- Run(t.Context(), client, q, Config{Name: "report", Cron: "@daily"}) }()
			testwait.Sleep(after)

			require.NoError(t, client.Shutdown(t.Context()))
			synctest.Wait()
			require.Len(t, result, 1)
			require.NoError(t, <-result)
		})
	}
}

func TestCommandSendsTheTickThatIsOverdue(t *testing.T) {
	address := "file:" + t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		for day := range 3 {
			client, err := mq.Open(t.Context(), address)
			require.NoError(t, err)
			q := jobs(t, client)
			handled := 0
			client.Go(func(ctx context.Context) error {
				return q.Receive(ctx, func(context.Context, *mq.Message) error {
					handled++
					return nil
				})
			})
			client.Go(func(ctx context.Context) error {
				return Run(ctx, client, q, Config{Name: "report", Cron: "35 1 * * *"})
			})

			require.NoError(t, client.RunUntilIdle(t.Context(), nil))
			require.Equal(t, min(day, 1), handled)
			testwait.Sleep(24 * time.Hour)
		}
	})
}

func TestCommandReportsAScheduleThatCannotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 { // the failure and the command's stop race
			client, err := mq.Open(t.Context(), "mem:")
			require.NoError(t, err)
			q, err := client.NewQueue(mq.QueueConfig{Name: "jobs", DuplicateWindow: time.Hour})
			require.NoError(t, err)
			client.Go(func(ctx context.Context) error {
				return Run(ctx, client, q, Config{Name: "report", Cron: "35 1 * * *", Message: mq.Message{ID: "report"}})
			})
			require.ErrorIs(t, client.RunUntilIdle(t.Context(), nil), errSameID)
		}
	})
}
