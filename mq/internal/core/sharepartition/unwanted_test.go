package sharepartition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// unwantedJobs is a partition of a job queue with eight records, of which its only worker wants none.
type unwantedJobs struct {
	*Partition
	filter *share.Filter
	page   *share.Page
	stored share.State
}

func newUnwantedJobs(turns share.KeyTurns) *unwantedJobs {
	worker := &share.ReceiverConfig{Topic: "t", Jobs: true, Filter: share.Filter{Subjects: []string{"mail"}}, KeyTurns: turns}
	set := &share.Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, Grace: 1000, DeadLetters: "dlq.g"}
	var plain share.ReceiverConfig
	set.Registry, plain, _ = set.UpdateRegistry(1, worker, share.Membership{ReceiverConfigs: []uint64{worker.ID()}})
	set.Filter = plain.Filter
	set.KeyTurns = plain.KeyTurns

	u := &unwantedJobs{filter: &worker.Filter, page: &share.Page{To: 8, Records: make([]share.Record, 8)}}
	for i := range u.page.Records {
		u.page.Records[i].Offset = int64(i)
		u.page.Records[i].Key = []byte{byte(i)}
	}
	u.lead(0, set.For("t"))
	return u
}

// lead continues from the stored state, as a new leader does.
func (u *unwantedJobs) lead(now int64, set *share.Settings) {
	u.Partition = NewPartition(now, "g", set, u.stored)
	u.Host = u
}

func (u *unwantedJobs) StableEnd() int64 { return u.page.To }

func (u *unwantedJobs) ReserveCover() bool { return false }

// fetch repeats the worker's fetch for as long as that leaves something to save.
func (u *unwantedJobs) fetch(now int64) {
	for {
		share.InTurn.Passes(func(prefers share.Preference) (got, retriesLeft bool) {
			f := &Fetch{Holder: 1, Records: 1, Bytes: 1, Filter: u.filter, Now: now, Prefers: prefers}
			for offset, ok := u.NextReadOffset(f); ok && offset < u.page.To; offset, ok = u.NextReadOffset(f) {
				u.Acquire(now, f, u.page)
			}
			return false, f.RetriesLeft
		})
		if !u.Unsaved() {
			return
		}
		change, _ := u.Change()
		value, _ := share.ParseRecordValue(share.EncodeRecordValue(&share.RecordValue{State: change}))
		u.stored = u.stored.WithChange(&value.State)
		u.Saved(now)
	}
}

func (u *unwantedJobs) require(t *testing.T, now, waiting, dying int64) {
	t.Helper()
	tally := u.Tally(now, 0)
	require.Equal(t, share.Tally{Ready: waiting, Unwanted: waiting, Dying: dying},
		share.Tally{Ready: tally.Ready, Unwanted: tally.Unwanted, Dying: tally.Dying, Repeated: tally.Repeated})
}

func TestUnwantedJobsWaitFromTheirFirstFetch(t *testing.T) {
	for _, turns := range []share.KeyTurns{{}, {Turns: true}} {
		u := newUnwantedJobs(turns)
		u.fetch(5000)
		u.require(t, 5000, 8, 0)
		require.EqualValues(t, 6000, u.WakeAt())

		u.Tick(6000)
		u.fetch(6000)
		u.require(t, 6000, 0, 8)
	}
}

func TestWaitOfUnwantedJobsOutlastsTheLeader(t *testing.T) {
	for _, turns := range []share.KeyTurns{{}, {Turns: true}} {
		u := newUnwantedJobs(turns)
		u.fetch(5000)
		u.lead(5999, u.settings)
		u.fetch(5999)
		u.require(t, 5999, 8, 0)

		u.lead(6000, u.settings)
		u.fetch(6000)
		u.require(t, 6000, 0, 8)
	}
}

func TestWaitOfUnwantedJobsFollowsTheClockAndTheSetting(t *testing.T) {
	u := newUnwantedJobs(share.KeyTurns{})
	u.fetch(1_000_000)
	u.lead(500_000, u.settings) // with a clock that is behind
	u.fetch(500_000)
	require.EqualValues(t, 501_000, u.WakeAt())
	u.Step(4910 - 500_000)
	u.fetch(4910)
	require.EqualValues(t, 6000, u.WakeAt())

	none := *u.settings
	none.Grace = 0
	u.Configure(&none)
	u.fetch(4910)
	u.require(t, 4910, 0, 8)
}

func TestUnwantedRetryIsNotCountedAsRepeated(t *testing.T) {
	u := newUnwantedJobs(share.KeyTurns{})
	u.stored = share.State{Next: 8, Recall: 8, Runs: []share.Run{{Last: 7, Count: 1, Due: 4000}}}
	u.lead(5000, u.settings)
	u.fetch(5000)
	u.require(t, 5000, 8, 0)
}

func TestWaitingJobIsNotSkippedByAnEventQueue(t *testing.T) {
	u := newUnwantedJobs(share.KeyTurns{})
	u.fetch(5000)
	events := *u.settings
	events.KeepsUnwanted = false
	u.lead(5500, &events)
	u.fetch(5500)
	u.require(t, 5500, 8, 0)
	u.lead(6000, &events)
	u.fetch(6000)
	u.require(t, 6000, 0, 8)
}

func TestUnwantedJobsStayForAWorkerThatHasNotFetchedYet(t *testing.T) {
	u := newUnwantedJobs(share.KeyTurns{})
	u.fetch(5000)
	set := *u.settings
	set.ReceiverConfigs = nil
	set.Registry.ReceiverConfigs = append(set.Registry.ReceiverConfigs, share.Listed{Topic: "t", Jobs: true})
	u.Configure(set.For("t"))
	u.Tick(6000)
	require.EqualValues(t, 8, u.Tally(6000, 0).Ready)
	require.EqualValues(t, share.Never, u.WakeAt())
}

func TestUnwantedJobsLeaveNoKeysBehind(t *testing.T) {
	u := newUnwantedJobs(share.KeyTurns{Turns: true})
	u.settings.DeadLetters = "" // so that the jobs end without a writer of letters
	u.fetch(5000)
	require.Len(t, u.rotation.keys, 8)
	u.Tick(6000)
	u.fetch(6000)
	require.Empty(t, u.rotation.keys)
}

func TestUnwantedJobsLeaveHalfOfTheEntriesToOthers(t *testing.T) {
	u := newUnwantedJobs(share.KeyTurns{})
	u.settings.EntriesMax = 8
	u.fetch(5000)
	u.require(t, 5000, 4, 4)
}
