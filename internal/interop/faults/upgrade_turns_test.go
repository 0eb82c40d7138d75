package faults

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// A receiver with a limit by key starts beside the first upgraded broker, and takes its first job after the last.
func TestUpgradeWithLimitsByKey(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	const jobs, limit = 60, 2
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	var receiving sync.WaitGroup
	defer receiving.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	q, err := c.Connect(t).NewQueue(mq.QueueConfig{Name: "work", KeyConcurrency: limit, Concurrency: 8})
	require.NoError(t, err)
	require.NoError(t, q.Send(ctx, slices.Repeat([]*mq.Message{{Key: []byte("a")}}, jobs)...))
	var running atomic.Int32
	var started sync.Map
	var lastIsStopped atomic.Bool
	handle := func(ctx context.Context, m *mq.Message) error {
		defer running.Add(-1)
		if n := running.Add(1); n > limit || !lastIsStopped.Load() {
			t.Errorf("%d jobs run, and the last old broker is stopped: %v", n, lastIsStopped.Load())
		}
		started.Store(m.Offset, true)
		return retry.Sleep(ctx, 20*time.Millisecond)
	}
	require.ErrorIs(t, q.Receive(ctx, handle), errors.ErrUnsupported)

	for i, member := range c.members {
		member.Stop(t)
		lastIsStopped.Store(i == len(c.members)-1)
		c.start(now, member)
		if i > 0 {
			continue
		}
		upgrading, err := c.Connect(t).NewQueue(mq.QueueConfig{Name: "work", KeyConcurrency: limit, Concurrency: 8})
		require.NoError(t, err)
		receiving.Go(func() {
			if err := upgrading.Receive(ctx, handle); err != nil {
				t.Error(err)
			}
		})
	}
	harness.Eventually(t, "all jobs have run", func() bool {
		count := 0
		for range started.Range {
			count++
		}
		return count == jobs
	})
}
