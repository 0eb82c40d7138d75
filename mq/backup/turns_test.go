package backup_test

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The backup is taken while one key has a backlog and retries, and another has finished a job behind that backlog.
func TestRestoredQueueKeepsItsLimitsByKey(t *testing.T) {
	const jobs = 10_100
	cfg := mq.QueueConfig{Name: "work", KeyConcurrency: 3, Concurrency: 8}
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		running, most, done := 0, 0, map[int64]int{}
		work := func(q *mq.Queue, d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			require.NoError(t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
				if string(m.Key) == "busy" && m.Offset < 5 && m.Deliveries == 1 {
					return mq.RetryAfter(5*time.Second, nil)
				}
				mu.Lock()
				running++
				most = max(most, running)
				done[m.Offset]++
				mu.Unlock()
				err := retry.Sleep(t.Context(), time.Millisecond)
				mu.Lock()
				defer mu.Unlock()
				running--
				return err
			}))
		}

		client := mqtest.Start(t, oneBroker).Connect()
		q := must(client.NewQueue(cfg))(t)
		require.NoError(t, q.Send(t.Context(), slices.Repeat([]*mq.Message{{Key: []byte("busy")}}, jobs)...))
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("quiet")}))
		work(q, 20*time.Millisecond)
		require.Equal(t, 1, done[jobs])
		var stream bytes.Buffer
		must(backup.Write(t.Context(), client, &stream, backup.Config{}))(t)

		most = 0
		work(must(restored(t, stream.Bytes()).Connect().NewQueue(cfg))(t), 20*time.Second)
		require.Equal(t, 3, most)
		for offset := range int64(jobs + 1) {
			require.Equal(t, 1, done[offset], "offset %d", offset)
		}
	})
}
