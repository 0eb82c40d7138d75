package faults

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// Schedules that were sent at any stage of an upgrade tick after it.
func TestUpgradeWithSchedules(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	client := c.Connect(t)
	q, err := client.NewQueue(mq.JobQueue("reports"))
	require.NoError(t, err)

	sent := 0
	c.atEachStage(now, func(stage string) {
		for i := range markedKeys {
			require.NoError(t, q.Send(ctx, &mq.Message{ID: fmt.Sprint(stage, "/", i), Repeat: &mq.Schedule{Every: time.Minute}}))
			sent++
		}
	})

	upgraded := time.Now()
	ticked := map[string]bool{}
	for m, err := range q.Messages(ctx) {
		require.NoError(t, err)
		require.False(t, m.Tick.IsZero())
		require.NoError(t, m.Settle(ctx, nil))
		if m.Tick.After(upgraded) {
			ticked[m.ID] = true
		}
		if len(ticked) == sent {
			break
		}
	}
	require.Len(t, ticked, sent)
}
