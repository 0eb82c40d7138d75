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
)

// A broker of the earlier release would deliver a schedule once, and so end it. It may come to lead any partition of
// which it has a replica, even if it is stopped at present.
func TestUpgradeRefusesSchedulesUntilItIsComplete(t *testing.T) {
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
	require.NoError(t, q.Send(ctx, &mq.Message{ID: "reminder", Delay: time.Hour}))

	messages := []*mq.Message{{ID: "plain"}}
	for i := range markedKeys {
		messages = append(messages, &mq.Message{ID: fmt.Sprint(i), Repeat: &mq.Schedule{Every: time.Minute}})
	}
	messages = append(messages, &mq.Message{ID: "reminder", Repeat: &mq.Schedule{Cron: "@yearly"}})
	requireRefusal := func() {
		require.ErrorIs(t, q.Send(ctx, messages...), errors.ErrUnsupported)
		waiting, err := client.DelayedMessages(ctx, func(string) bool { return true })
		require.NoError(t, err)
		require.Len(t, waiting, 1)
		require.Nil(t, waiting[0].Repeat)
		info, err := q.Info(ctx)
		require.NoError(t, err)
		require.Zero(t, info.Ready)
	}
	for _, member := range c.members {
		requireRefusal()
		member.Stop(t)
		requireRefusal()
		c.start(now, member)
	}

	harness.Eventually(t, "the same client may send schedules", func() bool { return q.Send(ctx, messages[1:]...) == nil })
	ticked := map[string]bool{}
	for m, err := range q.Messages(ctx) {
		require.NoError(t, err)
		require.False(t, m.Tick.IsZero())
		require.NoError(t, m.Settle(ctx, nil))
		ticked[m.ID] = true
		if len(ticked) == markedKeys {
			break
		}
	}
	require.Len(t, ticked, markedKeys)
}
