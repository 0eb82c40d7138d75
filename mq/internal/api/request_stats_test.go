package api

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLatencyBuckets(t *testing.T) {
	for micros := int64(0); micros < time.Hour.Microseconds(); micros += 1 + micros/50 {
		sent := bucketMax(bucketOf(micros)).Microseconds()
		require.True(t, micros <= sent && sent <= micros+micros/4, "%d is told as %d", micros, sent)
	}
	require.Equal(t, latencyBuckets-1, bucketOf(1<<62))
}

func TestQuantilesForget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r requestTimes
		r.add(0, time.Second)
		require.Zero(t, testing.AllocsPerRun(98, func() { r.add(0, time.Millisecond) }))
		s := r[0].Load().stats()
		require.Equal(t, 1099*time.Millisecond, s.Time)
		require.InEpsilon(t, time.Millisecond, s.P99, 0.25)
		require.InEpsilon(t, time.Second, s.P999, 0.25)
		time.Sleep(latencyWindow) // virtual
		require.Equal(t, RequestStats{Count: 100, Time: s.Time}, r[0].Load().stats())
	})
}
