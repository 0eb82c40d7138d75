package sharepartition

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Package queuesim runs all of this under faults.

var sample = share.State{Next: 300, Recall: 7, Runs: []share.Run{{First: 5, Last: 9, Count: 2, Due: 1000}, {First: 200, Last: 200, Fate: share.Rejected, Key: 77}}}

// A fetch needs no membership, so the store has a limit of its own.
func TestStoreBoundsGroups(t *testing.T) {
	s := NewStore()
	s.GroupsMax = 1
	for i, group := range []string{"a", "b", "a"} {
		s.Serve(0, 1, &share.Call{Op: share.Claim, Group: group, Part: share.Part{Index: int32(i)}, Owner: 1})
		rd, _ := s.Ready()
		if group == "a" {
			require.Len(t, rd.Writes, 1)
		} else {
			require.Equal(t, share.Response{Code: kerr.PolicyViolation}, rd.Replies[0].Value)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add((&share.Call{Op: share.Save, Group: "g", State: sample}).Encode())
	f.Add((&share.Response{Code: -1, State: sample, Progress: []share.Progress{{Start: 1}}}).Encode())
	f.Add((&share.Call{State: share.State{Next: 1, Runs: []share.Run{{Crashes: 2 + share.CrashCountMax + 1, Renewal: 5, LastError: "no"}}}}).Encode())
	f.Add((&share.Remark{Wait: 5, Reason: "no"}).Encode())
	f.Add([]byte(`{"subjects":["a.*.>"],"headers":{"k":"v"}}`))
	f.Add(share.EncodeReclaims([]share.Reclaim{{Offset: 5, LeaderEpoch: 2, Count: 1}}))
	f.Add([]byte("by_duration:P1DT2.5S"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if c, err := share.ParseCall(b); err == nil {
			again, err := share.ParseCall(c.Encode())
			require.NoError(t, err)
			require.Equal(t, c, again)
			NewStore().Serve(0, 1, &c)
			NewPartition(0, "", &share.Settings{}, sample.WithChange(&c.State))
		}
		if filter, err := share.ParseFilter(string(b)); err == nil {
			text, _ := filter.Text()
			_, err = share.ParseFilter(text)
			require.NoError(t, err)
		}
		_, _ = share.ParseResponse(b)
		_, _ = share.ParseRemark(b)
		share.ParseMode(b)
		if reclaims, err := share.ParseReclaims(b); err == nil {
			again, _ := share.ParseReclaims(share.EncodeReclaims(reclaims))
			require.Equal(t, reclaims, again)
		}
		outcomes := share.ParseOutcomes(b, 3)
		require.Equal(t, outcomes, share.ParseOutcomes(share.EncodeOutcomes(outcomes), 3))
		_, _ = share.ParseStart(string(b))
		_ = NewStore().Load(0, b, b)
	})
}

// oneBatch is a log of n records.
func oneBatch(n int64) *share.Page {
	g := &share.Page{To: n, Records: make([]share.Record, n)}
	for i := range n {
		g.Records[i].Offset, g.Records[i].Key = i, []byte("k")
	}
	return g
}

func TestFailingRecordsComeInSmallerCompany(t *testing.T) {
	p, g := NewPartition(0, "", &share.Settings{DeliveriesMax: 6, LocksMax: 100, LockDuration: 1}, share.State{}), oneBatch(64)
	for _, want := range []int{64, 64, 64, 32, 16, 1} {
		f := Fetch{Records: 1, Bytes: 1}
		p.Acquire(0, &f, g)
		require.Len(t, f.Got, want)
		p.Leave(0, 0, true)
		p.Change()
		p.Saved(0)
	}
}

func TestAcceptedRecordIsNeededUntilItIsSaved(t *testing.T) {
	p := NewPartition(0, "", &share.Settings{DeliveriesMax: 1, LocksMax: 100, LockDuration: 1}, share.State{})
	p.Acquire(0, &Fetch{Records: 1, Bytes: 1}, oneBatch(1))
	p.Acknowledge(0, 0, []share.Ack{{Verdicts: []int8{share.Accept}}})
	p.Change()
	require.Zero(t, new(p.State()).FirstNeeded())
	p.Saved(0)
	require.EqualValues(t, 1, new(p.State()).FirstNeeded())
}

func TestSkippedRecordsAreNeededUntilTheyAreSaved(t *testing.T) {
	p := NewPartition(0, "", &share.Settings{}, share.State{Next: 2, Recall: 2})
	p.SkipUnwanted(2, 5)
	p.Change()
	p.SkipUnwanted(5, 9)
	require.EqualValues(t, 2, p.SavedNext())
	p.Saved(0)
	require.EqualValues(t, 5, p.SavedNext())
}

func TestSavedTellsOnceWhatNoVerdictGaveUp(t *testing.T) {
	for _, letters := range []string{"", "dead"} {
		p := NewPartition(0, "", &share.Settings{DeliveriesMax: 1, LocksMax: 100, LockDuration: 1, DeadLetters: letters}, share.State{})
		p.Acquire(0, &Fetch{Records: 4, Bytes: 1}, oneBatch(4))
		p.Acknowledge(0, 0, []share.Ack{{Last: 1, Verdicts: []int8{share.Reject, share.Release}}})
		p.Tick(1)
		p.Change()
		require.Equal(t, []GivenUp{{"the last delivery ended without a verdict", 2, 2}}, p.Saved(1))
		if letters != "" {
			p.AssignBatchID(4, 1)
			p.Change()
			require.Empty(t, p.Saved(1))
		}
	}
}

func TestOnlyTheFirstRecordExceedsTheBytesOfAFetch(t *testing.T) {
	g := oneBatch(3)
	for i := range g.Records {
		g.Records[i].Raw, g.Records[i].Batch = make([]byte, 1000), i
	}
	for bytes, want := range map[int]int{1: 1, 1500: 1, 2000: 2} {
		f := Fetch{Records: 10, Bytes: bytes}
		NewPartition(0, "", &share.Settings{LocksMax: 100}, share.State{}).Acquire(0, &f, g)
		require.Len(t, f.Got, want)
	}
}

func TestOneKeyFillsNoMoreThanTheBound(t *testing.T) {
	p, f := NewPartition(0, "", &share.Settings{LocksMax: 100, Ordered: true, LockDuration: 1}, share.State{}), Fetch{Records: 10, Bytes: 1}
	p.Acquire(0, &f, oneBatch(usualPendingMax+5))
	require.Len(t, f.Got, 1)
	require.Len(t, p.entries, usualPendingMax/2, "the rest is in the key's backlog")
	_, code, _ := p.Acknowledge(0, 0, []share.Ack{{First: 0, Last: math.MaxInt64, Verdicts: []int8{share.Accept}}})
	require.Equal(t, kerr.InvalidRecordState, code)
	require.Equal(t, 1, p.lockCount, "a refused request changes nothing")
}

func TestRecordsCostNoAllocations(t *testing.T) {
	p, g := NewPartition(0, "", &share.Settings{LocksMax: 1000, LockDuration: 1}, share.State{}), oneBatch(12_000)
	got := make([]Delivery, 0, 1000)
	require.Less(t, testing.AllocsPerRun(10, func() {
		p.Acquire(0, &Fetch{Records: 1000, Bytes: 1, Strict: true, Got: got}, g)
		p.Acknowledge(0, 0, []share.Ack{{First: p.firstUnread - 1000, Last: p.firstUnread - 1, Verdicts: []int8{share.Accept}}})
		p.Change()
		p.Saved(0)
	}), 10.0)
	require.EqualValues(t, 11_000, p.firstUnread)
}

func TestStoreAdministration(t *testing.T) {
	s, part := NewStore(), share.Part{Topic: zklayout.ID{1}}
	var log []fsm.Record
	serve := func(c share.Call, outcome kerr.Code) (a share.Response) {
		c.Part = part
		s.Serve(0, 1, &c)
		for rd, ok := s.Ready(); ok; rd, ok = s.Ready() {
			for _, w := range rd.Writes {
				s.Written(w.ID, 0, outcome)
				if outcome == kerr.None {
					log = append(log, w.Records...)
				}
			}
			for _, r := range rd.Replies {
				a = r.Value.(share.Response)
			}
		}
		return a
	}
	reloaded := func() []share.Progress {
		serve(share.Call{Op: share.List}, 0)
		s = NewStore()
		for _, r := range log {
			require.NoError(t, s.Load(0, r.Key, r.Value))
		}
		return serve(share.Call{Op: share.List}, 0).Progress
	}
	serve(share.Call{Op: share.Claim, Owner: 1, End: 300, State: sample}, 0)
	cut := serve(share.Call{Op: share.Claim, Owner: 2, LeaderEpoch: 1, End: 8}, 0).State
	require.Equal(t, []int64{8, 3}, []int64{cut.Next, cut.Pending()}, "after an unclean election")
	serve(share.Call{Op: share.Reset, State: share.State{Next: 2}}, 0)
	require.Equal(t, kerr.FencedStateEpoch, serve(share.Call{Op: share.Save, Owner: 2, Number: 1}, 0).Code)
	require.Equal(t, kerr.CoordinatorNotAvailable, serve(share.Call{Op: share.Delete}, kerr.CoordinatorNotAvailable).Code)
	require.Zero(t, serve(share.Call{Op: share.Delete}, 0).Code)
	require.Empty(t, reloaded(), "the second attempt writes what the first could not")

	// run ticks a store that has just been loaded.
	run := func(topicExists bool, times ...int64) []share.Progress {
		s.TopicExists = func(zklayout.ID) bool { return topicExists }
		for _, now := range times {
			s.Tick(now)
		}
		return serve(share.Call{Op: share.List}, 0).Progress
	}
	serve(share.Call{Op: share.Reset}, 0)
	require.Len(t, run(false, 0, sweepGrace), 1, "the topic may be new")
	require.Empty(t, run(false, sweepGrace+sweepPeriod))
	require.Empty(t, reloaded())

	serve(share.Call{Op: share.Reset}, 0)
	reloaded()
	require.Len(t, run(true, 0, sweepGrace, sweepGrace+sweepPeriod), 1)
	reloaded()
	require.Len(t, run(false, 0, sweepGrace-1), 1)
	require.Empty(t, run(false, sweepGrace), "a process that lives for less than a period sweeps too")
	require.Empty(t, reloaded())
}

func TestUnlimitedDeliveryCountStops(t *testing.T) {
	set := &share.Settings{DeliveriesMax: share.Unlimited, LockDuration: 1000, LocksMax: 1, DurableLocks: true}
	p := NewPartition(0, "g", set, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Count: countMax - 2}}})
	save := func() {
		change, _ := p.Change()
		_, err := share.ParseNamedState(change.Encode(), nil)
		require.NoError(t, err)
		p.Saved(0)
	}
	for i := range int16(5) {
		f := Fetch{Holder: 1, Records: 1, Bytes: 1}
		p.Acquire(0, &f, &share.Page{To: 1, Records: make([]share.Record, 1)})
		require.Len(t, f.Got, 1)
		require.Equal(t, countMax-1+min(i, 2), f.Got[0].Count)
		save()
		p.Acknowledge(0, 1, []share.Ack{{Verdicts: []int8{share.Release}}})
		save()
	}
}

// A deploy may switch order off and on again. What was read in between has entries, or is finished.
func TestBacklogHasNoRecordThatWasReadWithoutOrder(t *testing.T) {
	set := &share.Settings{DeliveriesMax: 5, LockDuration: 1000, LocksMax: 100, EntriesMax: 8}
	page := &share.Page{To: 8, Records: make([]share.Record, 8)}
	for i := range page.Records {
		page.Records[i].Offset, page.Records[i].Key = int64(i), []byte("hot")
	}
	p := NewPartition(0, "g", set, share.State{})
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
			p.Acknowledge(0, 1, []share.Ack{{First: d.Offset, Last: d.Offset, Verdicts: []int8{share.Accept}}})
		}
		p.Change()
		p.Saved(0)
	}
	require.Equal(t, []int64{0, 1, 2, 3, 4, 5, 6, 7}, got)
}
