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
