package faults

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// The calls by key work at each stage of an upgrade, on jobs that the earlier release has stored.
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

	const keys = 5 // one for each of the four stages, and one that stays
	send := func(name string, delay time.Duration) {
		for i := range keys {
			key := fmt.Sprint("stage", i)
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
	requireCounts(0, keys)
	stop()
	require.NoError(t, <-ended)
	send("ready", 0)
	send("delayed", time.Hour)

	left := int64(keys)
	c.atEachStage(now, func(key string) {
		requireCounts(2*left, left)
		records, err := store.FindKey(ctx, key)
		require.NoError(t, err)
		require.Len(t, records, 4)

		cancelled, err := jobs.CancelKey(ctx, key)
		require.NoError(t, err)
		deleted, err := store.DeleteKey(ctx, key)
		require.NoError(t, err)
		require.Equal(t, []int{3, 1}, []int{cancelled, deleted})
		left--
	})
	requireCounts(2, 1)
}
