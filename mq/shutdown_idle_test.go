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
