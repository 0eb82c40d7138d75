package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPace(t *testing.T) {
	for each, want := range map[int64]int{1: aheadMax, 10_000: 20, 200_000: 1, 8_000_000: 0} {
		p, now := Pace{Handlers: 4}, int64(0)
		p.Busy(now, 4)
		for range 30 {
			now, p.Done = now+each, p.Done+4
			p.Update(now)
		}
		require.Equal(t, want, p.Ahead(), each)
		p.Update(now + 300_000)
		require.Zero(t, p.Ahead(), "no handler has finished for long")
	}
}

func TestPaceGathersOnlyWhileRoundTripsBoundTheRate(t *testing.T) {
	p := Pace{Handlers: 4, perMessage: 20, ahead: 1000}
	for took, want := range map[int64]int64{0: 0, 5000: 0, 5001: 5001, 9_000_000: paceWindow} {
		require.Equal(t, want, p.Gather(took), took)
	}
	p.ahead = 0
	require.Zero(t, p.Gather(5001), "slow handlers")
}

func TestUnlimitedDeliveryCountStops(t *testing.T) {
	set := &Settings{DeliveriesMax: Unlimited, LockDuration: 1000, LocksMax: 1, DurableLocks: true}
	p := NewPartition(0, "g", set, State{Next: 1, Recall: 1, Runs: []Run{{Count: countMax - 2}}})
	save := func() {
		change, _ := p.Change()
		_, err := ParseState(change.Encode())
		require.NoError(t, err)
		p.Saved(0)
	}
	for i := range int16(5) {
		f := Fetch{Holder: 1, Records: 1, Bytes: 1}
		p.Acquire(0, &f, &Page{To: 1, Records: make([]Record, 1)})
		require.Len(t, f.Got, 1)
		require.Equal(t, countMax-1+min(i, 2), f.Got[0].Count)
		save()
		p.Acknowledge(0, 1, []Ack{{Verdicts: []int8{Release}}})
		save()
	}
}

// A deploy may switch order off and on again. What was read in between has entries, or is finished.
func TestBacklogHasNoRecordThatWasReadWithoutOrder(t *testing.T) {
	set := &Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, EntriesMax: 8}
	page := &Page{To: 8, Records: make([]Record, 8)}
	for i := range page.Records {
		page.Records[i].Offset, page.Records[i].Key = int64(i), []byte("hot")
	}
	p := NewPartition(0, "g", set, State{})
	for i, end := range []int64{2, 4, 8} {
		set.Ordered = i != 1
		p.ReadAhead(0, page, end)
	}
	state, _ := p.Change()
	p = NewPartition(0, "g", set, state)
	var got []int64
	for range 20 {
		f := Fetch{Holder: 1, Records: 1, Bytes: 1, Strict: true}
		p.Acquire(0, &f, page)
		for _, d := range f.Got {
			got = append(got, d.Offset)
			p.Acknowledge(0, 1, []Ack{{First: d.Offset, Last: d.Offset, Verdicts: []int8{Accept}}})
		}
		p.Change()
		p.Saved(0)
	}
	require.Equal(t, []int64{0, 1, 2, 3, 4, 5, 6, 7}, got)
}
