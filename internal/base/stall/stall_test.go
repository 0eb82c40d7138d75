package stall

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShortCallsDoNotHideALongOne(t *testing.T) {
	var d Detector
	long := d.Begin()
	for age := range 5 {
		d.Begin().End()
		require.Equal(t, age, d.Tick())
	}
	require.False(t, d.Idle())

	long.End()
	require.True(t, d.Idle())
	require.Zero(t, d.Tick())
}

func TestOverlappingCallsAreNoStall(t *testing.T) {
	var d Detector
	call := d.Begin()
	for range 5 {
		require.Zero(t, d.Tick())
		next := d.Begin()
		call.End()
		call = next
	}
}
