package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPauseEndsOnlyLocksOfOtherProcesses(t *testing.T) {
	for holder, want := range map[Holder]int{1 | InProcess: 1, 1: 0} {
		p := NewPartition(0, "", &Settings{DeliveriesMax: 5, LocksMax: 1, LockDuration: 1000}, State{})
		p.Acquire(0, &Fetch{Holder: holder, Records: 1, Bytes: 1}, oneBatch(1))

		p.Paused(5000)
		p.Tick(5999)
		require.Equal(t, want, p.lockCount)
		p.Tick(6000)
		require.Zero(t, p.lockCount)
	}
}

func TestAsOfEndsTheTrailer(t *testing.T) {
	s := State{Next: 2, Runs: []Run{{Due: 7}, {First: 1, Last: 1, Due: 9, AsOf: 5}}}
	require.Equal(t, []byte{0, 0, 0, 0, 128, 0, 5}, appendTrailer(nil, &s))

	parsed, err := parseValue(encodeValue(&recordValue{state: s}))
	require.NoError(t, err)
	require.Equal(t, s, parsed.state)
}
