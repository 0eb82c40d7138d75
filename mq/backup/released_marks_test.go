package backup_test

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// Release 1f4a2d01 was the first to store schedules, a sender's duplicate window on its messages, the ending of a
// delayed job by Replace, and the cancellation of a key.

func TestMarksAndSchedulesOfRelease1f4a2d01(t *testing.T) {
	const name = "marks-1f4a2d01.zip"
	archive := filepath.Join("testdata", name)
	states := []storedState{unwantedJob, namedJobs, storedResults, turnsByKey, sendersWindow, storedSchedule, endedJob, cancelledKey}
	if name == *writeArchive {
		synctest.Test(t, func(t *testing.T) { archiveStates(t, archive, states) })
		return
	}
	checkArchive(t, archive, states)
}

// A schedule has yet to tick for the first time.
var storedSchedule = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		daily := &mq.Message{ID: "daily", Value: []byte("report"), Repeat: &mq.Schedule{Cron: "0 6 * * *"}}
		require.NoError(t, c.queue(t, mq.JobQueue("reports")).Send(t.Context(), daily))
	},
	check: func(t *testing.T, c gatewayCluster) {
		q := c.queue(t, mq.JobQueue("reports"))
		require.EqualValues(t, 1, must(q.Info(t.Context()))(t).Schedules)
		time.Sleep(6 * time.Hour)
		require.Equal(t, []string{"report"}, receive(t, q, time.Minute))
		require.EqualValues(t, 1, must(q.Info(t.Context()))(t).Schedules, "the schedule waits for its next tick")
	},
}

// A message with Replace has ended a delayed job that was sent without it.
var endedJob = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		q := c.queue(t, mq.JobQueue("renewals"))
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "a", Key: []byte("k"), Value: []byte("old"), Delay: time.Hour}))
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "a", Key: []byte("k"), Value: []byte("new"), Delay: time.Hour, Replace: true}))
	},
	check: func(t *testing.T, c gatewayCluster) {
		time.Sleep(time.Hour)
		require.Equal(t, []string{"new"}, receive(t, c.queue(t, mq.JobQueue("renewals")), time.Minute))
	},
}

// Each of two keys had a ready job and a delayed one. One key is cancelled.
var cancelledKey = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		q := c.queue(t, mq.JobQueue("invoices"))
		for _, key := range []string{"gone", "kept"} {
			for _, delay := range []time.Duration{0, time.Hour} {
				require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte(key), Value: []byte(key), Delay: delay}))
			}
		}
		require.Equal(t, 2, must(q.CancelKey(t.Context(), "gone"))(t))
	},
	check: func(t *testing.T, c gatewayCluster) {
		time.Sleep(time.Hour)
		require.Equal(t, []string{"kept", "kept"}, receive(t, c.queue(t, mq.JobQueue("invoices")), time.Minute))
	},
}
