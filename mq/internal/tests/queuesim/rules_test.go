package queuesim

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// These tests set up directly what random histories cannot tell: that something is not paid for, or does not wait.

// bench is one leader without faults.
type bench struct {
	p   *sharepartition.Partition
	log topic
	r   *rand.Rand
	now int64
}

func newBench(set share.Settings, s share.State) *bench {
	set.DeliveriesMax, set.LockDuration, set.LocksMax = 5, lockMillis, 100
	b := &bench{p: sharepartition.NewPartition(0, group, &set, s), r: rand.New(rand.NewPCG(1, 1))}
	b.p.Host = b
	return b
}

func (b *bench) add(n int, key string, headers ...string) {
	for range n {
		b.log.add(0, []byte(key), nil, headers...)
	}
}

func (b *bench) fetch(mode share.Mode, records int) (offsets []int64, change int64) {
	f := sharepartition.Fetch{Mode: mode, Records: records}
	for _, d := range b.take(&f) {
		offsets = append(offsets, d.Offset)
	}
	return offsets, f.Change
}

// take makes a strict pass for holder 1.
func (b *bench) take(f *sharepartition.Fetch) (got []sharepartition.Delivery) {
	f.Holder = 1
	f.Bytes = 1 << 20
	f.Strict = true
	f.Now = b.now
	for from, ok := b.p.NextReadOffset(f); ok && from < int64(len(b.log)); from, ok = b.p.NextReadOffset(f) {
		b.p.Acquire(b.now, f, b.log.page(b.r, from))
		got = append(got, f.Got...)
	}
	return got
}

// accept accepts records, and returns the change that saves it.
func (b *bench) accept(offsets ...int64) share.State {
	for _, offset := range offsets {
		b.p.Acknowledge(b.now, 1, []share.Ack{{First: offset, Last: offset, Verdicts: []int8{share.Accept}}})
	}
	change, _ := b.p.Change()
	b.p.Saved(b.now)
	return change
}

func (b *bench) renew(offset int64, remark share.Remark) (change int64) {
	change, _, _ = b.p.Acknowledge(b.now, 1, []share.Ack{{First: offset, Last: offset, Verdicts: []int8{share.Renew}, Remark: remark}})
	return change
}

func TestRuleTheNextLeaderWaitsOutUnsavedRenewals(t *testing.T) {
	set := share.Settings{DurableLocks: true, Renew: true}
	b := newBench(set, share.State{})
	b.add(1, "")
	b.fetch(share.StopAtSuspect, 1)
	stored := b.accept()
	for i := range 10 {
		b.now += lockMillis / 3
		require.False(t, b.p.IsSaved(b.renew(0, share.Remark{})), "a former leader would grant this renewal")
		unwritten := b.p.OnlyConfirms()
		require.Equal(t, i > 0, unwritten)
		change := b.accept()
		if !unwritten {
			stored = change
		}
	}

	set.LockDuration = 1 // the member counts with the former one
	next := sharepartition.NewPartition(b.now, group, &set, stored)
	require.Equal(t, b.now+lockMillis, next.WakeAt())
}

// The window of the first "a" has ended, but that of "b" keeps the duplicate's id. A leader that reread the duplicate
// alone would let it open a window.
func TestRuleTheNextLeaderKnowsTheFirstCopyOfAWindow(t *testing.T) {
	set := share.Settings{DuplicateWindow: 1000}
	b := newBench(set, share.State{})
	send := func(at int64, id string) {
		b.now = at
		b.log.add(at, nil, nil, share.HeaderID, id)
	}
	send(1, "a")
	send(500, "b")
	send(800, "a")
	got, _ := b.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{0, 1}, got)
	b.accept(got...)

	b.now = 1100
	b.p.ForgetIDs(3, b.now)
	b.p.ForceChange()
	next := newBench(set, b.accept())
	send(1200, "a")
	next.log = b.log
	next.now = b.now
	got, _ = next.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{3}, got)
}

// The window of "a" has ended, but the group has yet to read a duplicate that was sent within it.
func TestRuleAnUnreadDuplicateKeepsItsID(t *testing.T) {
	b := newBench(share.Settings{DuplicateWindow: 1000}, share.State{})
	b.now = 1
	b.log.add(b.now, nil, nil, share.HeaderID, "a")
	got, _ := b.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{0}, got)
	b.accept(got...)
	b.log.add(500, nil, nil, share.HeaderID, "a")

	b.now = 2000
	b.p.ForgetIDs(2, b.now)
	got, _ = b.fetch(share.StopAtSuspect, 8)
	require.Empty(t, got)
}

func TestRuleASweepKeepsWhatHasNotExpired(t *testing.T) {
	b := newBench(share.Settings{}, share.State{})
	b.add(1, "", share.HeaderTTL, "5000")
	b.add(1, "", share.HeaderTTL, "10")
	b.now = 1000
	for from, ok := b.p.ReadAheadOffset(2); ok; from, ok = b.p.ReadAheadOffset(2) {
		b.p.ReadAhead(b.now, b.log.page(b.r, from), 2)
	}
	got, _ := b.fetch(share.Plain, 2)
	require.Equal(t, []int64{0}, got)
}

func TestRuleHealthyFetchesWaitForNoChange(t *testing.T) {
	b := newBench(share.Settings{}, share.State{})
	b.add(400, "")
	for i := range 50 {
		got, change := b.fetch(share.StopAtSuspect, 8)
		require.Equal(t, i == 0, change > 0)
		require.Less(t, b.accept(got...).Window, int64(16))
	}
	b.add(30, "")
	_, change := b.fetch(share.StopAtSuspect, 30)
	require.Positive(t, change, "a fetch beyond the window")
}

func TestRuleANewLeadersWindowIgnoresFinishedRecords(t *testing.T) {
	b := newBench(share.Settings{}, share.State{Next: 300, Recall: 300})
	b.add(400, "")
	got, change := b.fetch(share.StopAtSuspect, 8)
	require.Positive(t, change)
	require.Less(t, b.accept(got...).Window, int64(16))
}

func TestRuleACrashSuspectsNoMoreThanTheWindow(t *testing.T) {
	s := share.State{Next: 100, Recall: 100, Window: 4, Runs: []share.Run{{First: 0, Last: 99, Count: 1}}}
	b := newBench(share.Settings{}, s)
	b.add(200, "")
	b.now = 1 // when a suspect without a reservation is due
	b.p.Recover(b.now, s, 102)
	require.Equal(t, []int64{0, 1, 2, 3, 100, 101}, b.drainSuspects())
}

// drainSuspects accepts all records, and returns those that were suspects.
func (b *bench) drainSuspects() (suspects []int64) {
	for {
		got := b.take(&sharepartition.Fetch{Mode: share.StopAtSuspect, Records: 8})
		if len(got) == 0 {
			return suspects
		}
		for _, d := range got {
			if d.Crashes > 0 {
				suspects = append(suspects, d.Offset)
			}
			b.accept(d.Offset)
		}
	}
}

func TestRuleSuspectsOutlastACrashDuringRecovery(t *testing.T) {
	s := share.State{Window: 4}
	first := newBench(share.Settings{}, s)
	first.p.Recover(0, s, 10)
	second := newBench(share.Settings{}, first.accept())
	second.add(10, "")
	second.now = 1 // when a suspect without a reservation is due
	require.Equal(t, []int64{0, 1, 2, 3}, second.drainSuspects())
}

func TestRuleBusyKeysHoldUpNoOther(t *testing.T) {
	b := newBench(share.Settings{Ordered: true, EntriesMax: 40}, share.State{})
	for range 100 {
		b.add(1, "hot")
		b.add(1, "warm")
	}
	b.add(1, "cold")
	got, _ := b.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{0, 1, 200}, got)
	for next := int64(2); next < 200; next += 2 {
		b.accept(got...)
		got, _ = b.fetch(share.StopAtSuspect, 8)
		require.Equal(t, []int64{next, next + 1}, got)
	}
	require.Zero(t, b.accept(got...).Backlogged)
}

func TestRuleRecordsExpireWithoutAFetch(t *testing.T) {
	b := newBench(share.Settings{DeadLetters: "dead"}, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Count: 1}}})
	b.add(2, "", share.HeaderTTL, "5")
	b.p.ReadAhead(10, b.log.page(b.r, 1), 2)
	b.p.Expire(10, []int64{0})
	b.accept()
	letters, _ := b.p.Letters(3)
	require.Len(t, letters, 2)
}

func TestRuleLossesAreCounted(t *testing.T) {
	b := newBench(share.Settings{Ordered: true, EntriesMax: 10}, share.State{})
	b.add(30, "hot")
	b.fetch(share.StopAtSuspect, 2)
	require.EqualValues(t, 39, b.p.FinishRemoved(40), "all but the locked one")
}

func TestRuleSlowHandlersFetchNothingAhead(t *testing.T) {
	for micros, ahead := range map[int64]int{100_000: 0, 5000: 10} {
		p := share.Pace{Handlers: 1}
		p.Busy(0, 1)
		for i := range int64(20) {
			p.Done++
			p.Update((i + 1) * micros)
		}
		require.Equal(t, ahead, p.Ahead())
	}
}

func TestRuleAFullRegistryHonorsEveryReceiverConfig(t *testing.T) {
	set, a, log := share.Settings{Grace: grace}, share.Membership{}, topic{}
	var receiverConfigs []*share.ReceiverConfig
	for i := range 24 {
		w := &share.ReceiverConfig{Topic: fmt.Sprint("t", i%8), Filter: share.Filter{Subjects: []string{fmt.Sprint("s", i), strings.Repeat("x", 2000)}}}
		w.Ordered, receiverConfigs = i == 20, append(receiverConfigs, w)
		a.ReceiverConfigs = append(a.ReceiverConfigs, w.ID())
		log.add(0, nil, nil, share.HeaderSubject, w.Filter.Subjects[0])
		next, keys, _ := set.UpdateRegistry(1000, w, a)
		var err error
		set.Registry, err = share.ParseRegistry(share.JSON(next))
		require.NoError(t, err)
		set.Filter, set.Ordered = keys.Filter, keys.Ordered
	}
	for i, w := range receiverConfigs {
		of := set.For(w.Topic)
		require.True(t, set.Honors(w) && of.Takes(group, w.Topic, &log[i]) && (of.Ordered || !w.Ordered), i)
	}
}

func TestRuleLateCopiesOfAClaimAndAChangeRewindNothing(t *testing.T) {
	claim := share.Call{Op: share.Claim, Owner: 1, End: 100}
	save := func(n int64) share.Call {
		return share.Call{Op: share.Save, Owner: 1, Number: n, State: share.State{Next: 10 * n}}
	}
	for name, between := range map[string]share.Call{
		"same owner": save(2), "next owner": {Op: share.Claim, Owner: 2, End: 100}, "reset": {Op: share.Reset, State: share.State{Next: 20}},
	} {
		for _, moves := range []bool{false, true} {
			m, log := sharepartition.NewStore(), []fsm.Record(nil)
			serve := func(c share.Call) share.Response {
				m.Serve(0, 1, &c)
				rd, _ := m.Ready()
				for _, w := range rd.Writes {
					log = append(log, w.Records...)
					m.Written(w.ID, 0, kerr.None)
					rd, _ = m.Ready()
				}
				return rd.Replies[0].Value.(share.Response)
			}
			for _, c := range []share.Call{claim, save(1), save(2), between} {
				require.Zero(t, serve(c).Code, name)
			}
			if moves {
				m = sharepartition.NewStore()
				for _, r := range log {
					require.NoError(t, m.Load(0, r.Key, r.Value))
				}
			}
			serve(claim)
			require.Equal(t, kerr.FencedStateEpoch, serve(save(1)).Code, name)
			require.EqualValues(t, 20, serve(share.Call{Op: share.Read}).State.Next, name)
		}
	}
}
