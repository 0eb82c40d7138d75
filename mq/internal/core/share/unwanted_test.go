package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnwantedJobsLeaveHalfOfTheEntriesToOthers(t *testing.T) {
	worker := &ReceiverConfig{Topic: "t", Jobs: true, Filter: Filter{Subjects: []string{"mail"}}}
	set := &Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, EntriesMax: 8, Grace: 1000}
	var plain ReceiverConfig
	set.Registry, plain, _ = set.UpdateRegistry(1, worker, Membership{ReceiverConfigs: []uint64{worker.ID()}})
	set.Filter = plain.Filter
	page := &Page{To: 8, Records: make([]Record, 8)}
	for i := range page.Records {
		page.Records[i].Offset = int64(i)
	}

	p := NewPartition(0, "g", set.For("t"), State{})
	p.Acquire(0, &Fetch{Holder: 1, Records: 1, Bytes: 1, Filter: &worker.Filter}, page)
	require.Equal(t, []int64{0, 1, 2, 3}, p.freeOffsets)
	require.Equal(t, ReasonUnwanted, p.reasons[4])
}
