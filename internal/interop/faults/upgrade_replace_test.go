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

// Replace is refused by old and new leaders until the last broker is upgraded, and a job's result waits for that.
func TestUpgradeWithReplaceAndResults(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	const names = 20 // enough for every leader
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	client := c.Connect(t)
	timers, err := client.NewQueue(mq.JobQueue("timers"))
	require.NoError(t, err)
	set := func(name int, value string) error {
		return timers.Send(ctx, &mq.Message{ID: fmt.Sprint(name), Replace: true, Value: []byte(value), Delay: time.Hour})
	}
	jobs, err := client.NewQueue(mq.JobQueue("exports"))
	require.NoError(t, err)
	exports, err := results.Open[int, string](ctx, client, jobs, time.Hour)
	require.NoError(t, err)
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, exports.Handler(func(ctx context.Context, job *results.Job[int]) (string, error) {
			return "exported", job.Save(ctx, 1)
		}))
	})
	require.NoError(t, jobs.Send(ctx, &mq.Message{ID: "e1"}))

	for _, member := range c.members {
		for name := range names {
			require.ErrorIs(t, set(name, "refused"), errors.ErrUnsupported)
		}
		record, err := exports.Get(ctx, "e1")
		require.NoError(t, err)
		require.NotEqual(t, results.StateDone, record.State)
		member.Stop(t)
		c.start(now, member)
	}

	for name := range names {
		harness.Eventually(t, "the leader knows of the last upgrade", func() bool { return set(name, "old") == nil })
		require.NoError(t, set(name, "new"))
	}
	var waiting []string
	for m, err := range timers.Delayed(ctx) {
		require.NoError(t, err)
		require.Equal(t, "new", string(m.Value))
		waiting = append(waiting, m.ID)
	}
	require.Len(t, waiting, names)
	record, err := exports.Wait(ctx, "e1")
	require.NoError(t, err)
	require.Equal(t, "exported", record.Result)
}
