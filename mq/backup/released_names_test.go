package backup_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// Release 8f3778ef was the first to store names of delayed jobs, results, turns by key, a sender's duplicate window,
// and the date from which an unwanted job waits for its worker.

func TestNamesAndResultsOfRelease8f3778ef(t *testing.T) {
	const name = "names-8f3778ef.zip"
	archive := filepath.Join("testdata", name)
	states := []storedState{unwantedJob, namedJobs, storedResults, turnsByKey, sendersWindow}
	if name == *writeArchive {
		synctest.Test(t, func(t *testing.T) { archiveStates(t, archive, states) })
		return
	}
	checkArchive(t, archive, states)
}

// A worker has passed over a job. Its wait of ten minutes ends soon after the archive is opened, and does not begin
// again.
var unwantedJob = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		q := c.smsQueue(t)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Subject: "fax"}, &mq.Message{Subject: "sms", Value: []byte("hello")}))
		require.Equal(t, []string{"hello"}, receive(t, q, 20*time.Second))
		require.Zero(t, must(q.Info(t.Context()))(t).Dead)
	},
	check: func(t *testing.T, c gatewayCluster) {
		q := c.smsQueue(t)
		require.Empty(t, receive(t, q, 2*time.Minute))
		require.EqualValues(t, 1, must(q.Info(t.Context()))(t).Dead)
	},
}

func (c gatewayCluster) smsQueue(t *testing.T) *mq.Queue {
	cfg := mq.JobQueue("notices")
	cfg.Filter.Subjects = []string{"sms"}
	return c.queue(t, cfg)
}

// One name was replaced before the archive was written, one is replaced afterwards, and one is cancelled.
var namedJobs = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		q := c.queue(t, mq.JobQueue("charges"))
		for _, id := range []string{"a", "b", "c"} {
			setCharge(t, q, id, "old "+id)
		}
		setCharge(t, q, "a", "new a")
	},
	check: func(t *testing.T, c gatewayCluster) {
		q := c.queue(t, mq.JobQueue("charges"))
		setCharge(t, q, "b", "new b")
		require.Equal(t, 1, must(q.Cancel(t.Context(), "c"))(t))
		require.ElementsMatch(t, []string{"new a", "new b"}, receive(t, q, 16*time.Minute))
	},
}

func setCharge(t *testing.T, q *mq.Queue, id, value string) {
	require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id, Replace: true, Value: []byte(value), Delay: 15 * time.Minute}))
}

// One export is done. Another has saved its progress, and waits for a retry.
var storedResults = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		q, exports := c.openExports(t)
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "done"}, &mq.Message{ID: "begun"}))
		runExports(t, q, exports, func(ctx context.Context, job *results.Job[int]) (int, error) {
			if job.Message.ID == "done" {
				return 7, nil
			}
			require.NoError(t, job.Save(ctx, 3))
			return 0, mq.RetryAfter(12*time.Hour, errors.New("busy"))
		})
	},
	check: func(t *testing.T, c gatewayCluster) {
		q, exports := c.openExports(t)
		require.Equal(t, results.Record[int, int]{State: results.StateDone, Result: 7}, must(exports.Get(t.Context(), "done"))(t))
		require.Equal(t, 3, must(exports.Get(t.Context(), "begun"))(t).Progress)

		require.Equal(t, 1, must(q.RetryAllNow(t.Context()))(t))
		runExports(t, q, exports, func(_ context.Context, job *results.Job[int]) (int, error) { return job.Progress + 1, nil })
		require.Equal(t, 4, must(exports.Wait(t.Context(), "begun"))(t).Result)
		require.Equal(t, 7, must(exports.Wait(t.Context(), "done"))(t).Result)
	},
}

func (c gatewayCluster) openExports(t *testing.T) (*mq.Queue, *results.Store[int, int]) {
	client := c.Connect()
	q := must(client.NewQueue(mq.JobQueue("exports")))(t)
	return q, must(results.Open[int, int](t.Context(), client, q, 24*time.Hour))(t)
}

func runExports(t *testing.T, q *mq.Queue, exports *results.Store[int, int], handle func(context.Context, *results.Job[int]) (int, error)) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	require.NoError(t, q.Receive(ctx, exports.Handler(handle)))
}

// A tenant has postponed its key, and has a backlog. Another tenant's job behind that backlog is finished.
var turnsByKey = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		q := c.tenantQueue(t)
		for range tenantBacklog {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("busy"), Value: []byte("busy")}))
		}
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("quiet"), Value: []byte("quiet")}))

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		require.NoError(t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			if string(m.Key) == "busy" {
				return mq.PostponeKey(10 * time.Minute)
			}
			return nil
		}))
	},
	check: func(t *testing.T, c gatewayCluster) {
		values := receive(t, c.tenantQueue(t), time.Minute)
		require.Len(t, values, tenantBacklog)
		require.NotContains(t, values, "quiet")
	},
}

const tenantBacklog = 50

func (c gatewayCluster) tenantQueue(t *testing.T) *mq.Queue {
	cfg := mq.JobQueue("imports")
	cfg.TurnsByKey = true
	cfg.KeyConcurrency = 2
	return c.queue(t, cfg)
}

// Only the sender has a window, and no worker has started. It has sent one job twice.
var sendersWindow = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		cfg := mq.JobQueue("payouts")
		cfg.DuplicateWindow = 24 * time.Hour
		q := c.queue(t, cfg)
		for _, id := range []string{"a", "a", "b"} {
			require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id, Value: []byte(id)}))
		}
	},
	check: func(t *testing.T, c gatewayCluster) {
		require.Equal(t, []string{"a", "b"}, receiveValues(t, c.queue(t, mq.JobQueue("payouts")), ""))
	},
}
