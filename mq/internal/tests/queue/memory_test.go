//go:build integration

package queue_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestRunningJobDoesNotPinItsFetch(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const slowJobs, perFetch, jobBytes = 10, 500, 2000
		q := t.Queue(queueseam.Bare(mq.QueueConfig{Concurrency: slowJobs + 1, InFlightMax: perFetch}))
		require.NoError(t, q.Send(t.Ctx, harness.JobsOfSize(slowJobs*perFetch, jobBytes)...))

		var running atomic.Int32
		finish := make(chan struct{})
		go q.Receive(t.Ctx, func(_ context.Context, m *mq.Message) error {
			if m.Offset%perFetch == 0 {
				running.Add(1)
				<-finish
			}
			return nil
		})
		t.Elapse(time.Second)
		require.EqualValues(t, slowJobs, running.Load())

		during := testheap.Live()
		close(finish)
		t.Elapse(time.Second)
		pinned := (during - testheap.Live()) / slowJobs
		t.Log("bytes for each running job:", pinned)
		require.Less(t, pinned, perFetch*jobBytes/10)
	})
}
