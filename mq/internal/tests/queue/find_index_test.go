//go:build integration

package queue_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// sendIDs sends n jobs whose IDs are a prefix and a number.
func sendIDs(t *harness.QueueTest, q *mq.Queue, prefix string, n int, delay time.Duration) {
	jobs := make([]*mq.Message, n)
	for i := range jobs {
		jobs[i] = &mq.Message{ID: fmt.Sprint(prefix, i), Delay: delay}
	}
	for some := range slices.Chunk(jobs, 100) {
		require.NoError(t, q.Send(t.Ctx, some...))
	}
}

// bytesScannedBy returns how much the broker reads from its logs during a call.
func bytesScannedBy(t *harness.QueueTest, call func()) int64 {
	before := t.Cluster.Broker(1).Stats().Traffic.BytesScanned
	call()
	return t.Cluster.Broker(1).Stats().Traffic.BytesScanned - before
}

func TestSearchesByIDReadNoBacklog(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const n, callers = 30_000, 8
		q := t.Queue(mq.JobQueue("jobs"))
		sendIDs(t, q, "dead", n, 0)
		t.Receive(q, 10*time.Second, harness.RejectAll)
		sendIDs(t, q, "ready", n, 0)
		sendIDs(t, q, "delayed", n, time.Hour)
		require.Equal(t, "ready=30000 delayed=30000 dead=30000", t.Counts(q))
		first := bytesScannedBy(t, func() { require.Empty(t, states(t, q, "unknown")) })

		later := bytesScannedBy(t, func() {
			var all sync.WaitGroup
			for i := range callers {
				all.Go(func() {
					assert.Equal(t, "ready", states(t, q, fmt.Sprint("ready", i*3000)))
					assert.Equal(t, "delayed", states(t, q, fmt.Sprint("delayed", i*3000)))
					assert.Equal(t, 1, harness.Must(q.Cancel(t.Ctx, fmt.Sprint("delayed", i*3000))))
					_, err := q.Cancel(t.Ctx, "finished")
					assert.ErrorIs(t, err, mq.ErrNoMessage)
				})
			}
			all.Wait()
		})
		require.Less(t, later/callers, first/20)
		require.Equal(t, "dead", states(t, q, "dead29999"))
		require.Empty(t, states(t, q, "delayed0"))
	})
}

// The index is built, outgrown, rebuilt and dropped, while one ID is used again and again.
func TestIndexOfIDsFollowsTheQueue(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		q := t.Queue(mq.JobQueue("jobs"))
		for round := range 4 {
			sendIDs(t, q, "job", 5000, time.Minute)
			require.Equal(t, "delayed", states(t, q, "job4999"))
			sendIDs(t, q, "job", 5000, 0)
			require.Equal(t, "delayed ready", states(t, q, "job4999"))
			t.Elapse(time.Minute + time.Second)
			require.Equal(t, "ready ready", states(t, q, "job4999"))
			require.Len(t, t.Receive(q, 10*time.Second, nil), 10_000)
			require.Empty(t, states(t, q, "job4999"))
			if round == 2 {
				t.Elapse(21 * time.Minute)
			}
		}
	})
}

func TestHugeIDIsRefused(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.JobQueue("jobs"))
		require.NoError(t, q.Declare(t.Ctx))
		longest := strings.Repeat("\xff", 1_000_000)
		require.Empty(t, states(t, q, longest))
		require.ErrorIs(t, harness.LastErrorOf(q.Find(t.Ctx, longest+"x")), mq.ErrInvalidRequest)
		_, err := q.Cancel(t.Ctx, strings.Repeat(longest, 5))
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
	})
}
