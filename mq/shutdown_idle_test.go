package mq

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPauseOfTheProcessTakesNoTimeFromRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		paused := time.Duration(0)
		w := allWork{now: func() time.Time { return time.Now().Add(-paused) }}
		const onlyRetries = true
		w.timeForRetries(onlyRetries)

		paused = 35 * time.Second
		time.Sleep(paused + time.Second)
		require.Equal(t, retryWaitMax-time.Second, w.timeForRetries(onlyRetries))
	})
}

func TestProgressBelowZeroRestartsTheWaitForRetries(t *testing.T) {
	w := allWork{finished: map[progressKey]int64{}}
	key := progressKey{tp: TopicPartition{Topic: "jobs"}}
	w.noteFinished(&backlog{finished: map[progressKey]int64{key: -5}})
	w.retryWait = time.Second
	w.noteFinished(&backlog{finished: map[progressKey]int64{key: -4}})
	require.Zero(t, w.retryWait)
}

func TestWaitForTransactionsIsBounded(t *testing.T) {
	hiding := func(lastStable, highWatermark int64) *backlog {
		return &backlog{hidden: map[string]hiddenRange{"partition orders/0": {lastStable, highWatermark}}}
	}
	var w transactionWait
	var now time.Time
	over, err := w.check(now, hiding(0, 11))
	require.NoError(t, err)
	require.False(t, over)

	over, err = w.check(now, hiding(11, 20))
	require.NoError(t, err)
	require.True(t, over, "a later transaction does not prolong the wait")

	_, err = w.check(now.Add(transactionWaitMax+time.Second), hiding(0, 20))
	require.ErrorContains(t, err, "still open")
}
