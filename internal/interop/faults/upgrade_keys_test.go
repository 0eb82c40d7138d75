package faults

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// The calls by key change nothing until the last broker is upgraded, also while that broker is stopped.
func TestUpgradeWithCallsByKey(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	client := c.Connect(t)
	jobs, err := client.NewQueue(mq.JobQueue("exports"))
	require.NoError(t, err)
	store, err := results.Open[int, string](ctx, client, jobs, time.Hour)
	require.NoError(t, err)

	send := func(name string, delay time.Duration) {
		for _, key := range []string{"A", "B"} {
			require.NoError(t, jobs.Send(ctx, &mq.Message{ID: fmt.Sprint(key, "/", name), Key: []byte(key), Value: []byte(name), Delay: delay}))
		}
	}
	send("done", 0)
	send("dead", 0)
	receiving, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- jobs.Receive(receiving, store.Handler(func(_ context.Context, job *results.Job[int]) (string, error) {
			if string(job.Message.Value) == "dead" {
				return "", mq.Reject(nil)
			}
			return "pdf", nil
		}))
	}()
	requireCounts := func(unfinished, dead int64) {
		harness.Eventually(t, "the queue has its counts", func() bool {
			info, err := jobs.Info(ctx)
			return err == nil && info.Unfinished() == unfinished && info.Dead == dead
		})
	}
	requireCounts(0, 2)
	stop()
	require.NoError(t, <-ended)
	send("ready", 0)
	send("delayed", time.Hour)

	for _, member := range c.members {
		requireCallsByKeyRefused(ctx, t, jobs, store)
		member.Stop(t)
		requireCallsByKeyRefused(ctx, t, jobs, store)
		requireCounts(4, 2)
		c.start(now, member)
	}

	var records map[string]results.Record[int, string]
	harness.Eventually(t, "the brokers find by key", func() bool {
		records, err = store.FindKey(ctx, "A")
		return err == nil
	})
	require.Len(t, records, 4)
	cancelled, err := jobs.CancelKey(ctx, "A")
	require.NoError(t, err)
	deleted, err := store.DeleteKey(ctx, "A")
	require.NoError(t, err)
	require.Equal(t, []int{3, 1}, []int{cancelled, deleted})
	requireCounts(2, 1)
}

func requireCallsByKeyRefused(ctx context.Context, t *testing.T, jobs *mq.Queue, store *results.Store[int, string]) {
	var findErr error
	for _, findErr = range jobs.FindKey(ctx, "A") {
		break
	}
	_, cancelErr := jobs.CancelKey(ctx, "A")
	_, recordsErr := store.FindKey(ctx, "A")
	_, deleteErr := store.DeleteKey(ctx, "A")
	for _, err := range []error{findErr, cancelErr, recordsErr, deleteErr} {
		require.ErrorIs(t, err, errors.ErrUnsupported)
	}
}
