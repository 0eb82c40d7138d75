package share

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func TestErasureAfterTheClockWasSetBackLengthensNoWait(t *testing.T) {
	const savedAt, wait, now = 100_000_000, 5000, 1000
	failed := State{Next: 2, Runs: []Run{{LastError: "outdated"}, {First: 1, Last: 1, Due: savedAt + wait}}}
	accepted := State{Next: 2, Runs: []Run{{Fate: Done}}}
	s := NewStore()
	s.TopicExists = func(zklayout.ID) bool { return true }
	s.LoadDate(savedAt)
	for slot, state := range []State{failed, accepted} {
		require.NoError(t, s.Load(0, encodeKey("g", Part{}, slot), encodeValue(&recordValue{state: state})))
	}

	s.sweep(now)
	ready, _ := s.Ready()
	require.Len(t, ready.Writes, 1)
	snapshot, err := parseValue(ready.Writes[0].Records[0].Value)
	require.NoError(t, err)
	require.Zero(t, snapshot.state.errorCount())

	next := NewPartition(now, "g", &Settings{DeliveriesMax: 5}, snapshot.state)
	require.EqualValues(t, now+wait, next.WakeAt())
}
