package sharepartition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestErasureAfterTheClockWasSetBackLengthensNoWait(t *testing.T) {
	const savedAt, wait, now = 100_000_000, 5000, 1000
	failed := share.State{Next: 2, Runs: []share.Run{{LastError: "outdated"}, {First: 1, Last: 1, Due: savedAt + wait}}}
	accepted := share.State{Next: 2, Runs: []share.Run{{Fate: share.Done}}}
	s := NewStore()
	s.TopicExists = func(zklayout.ID) bool { return true }
	s.LoadDate(savedAt)
	for slot, state := range []share.State{failed, accepted} {
		require.NoError(t, s.Load(0, share.EncodeRecordKey("g", share.Part{}, slot), share.EncodeRecordValue(&share.RecordValue{State: state})))
	}

	s.sweep(now)
	ready, _ := s.Ready()
	require.Len(t, ready.Writes, 1)
	snapshot, err := share.ParseRecordValue(ready.Writes[0].Records[0].Value)
	require.NoError(t, err)
	require.Zero(t, snapshot.State.ErrorCount())

	next := NewPartition(now, "g", &share.Settings{DeliveriesMax: 5}, snapshot.State)
	require.EqualValues(t, now+wait, next.WakeAt())
}
