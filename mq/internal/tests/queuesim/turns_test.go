package queuesim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// This file runs the simulated queue (queue_test.go) with turns by key, and checks each delivery against the limits.

// keyLimits is what an observer knows of the keys of a queue with turns.
type keyLimits struct {
	share.KeyTurns
	// Only the leader that has seen a key's wait must keep it.
	lastStart      map[leaderAndKey]keyStart
	postponedUntil map[leaderAndKey]int64
}

// keyStart is the delivery that has begun a key's interval.
type keyStart struct{ offset, intervalEnd int64 }

type leaderAndKey struct {
	partition *sharepartition.Partition
	key       string
}

func TestTurnsSim(t *testing.T) {
	seeds := "1-40"
	if sim.Sampled() {
		seeds = "1-10"
	}
	sim.Batch{
		Package: "./mq/internal/tests/queuesim", Name: "TestTurnsSim", Seeds: seeds, RequiredSeeds: 40, Run: runTurns,
		Required: []string{"backlog", "key at its limit", "key postponed", "key has waited", "for one member", "behind its key", "suspect waited"},
	}.Test(t)
}

// A Plain member gets a copy while the store still has a backlog that begins with an earlier, skipped one.
func TestTurnBehindASkippedCopy(t *testing.T) {
	require.NoError(t, runTurns(sim.NewEngine(71)))
}

// A record's time to live ends under a new leader, while the durable lock of the last one holds.
func TestExpiredRecordKeepsItsSlotUntilItsLockEnds(t *testing.T) {
	for _, seed := range []uint64{866, 880209} {
		require.NoError(t, runTurns(sim.NewEngine(seed)))
	}
}

func runTurns(e *sim.Engine) error {
	w := &world{engine: e, rng: e.Rand("world")}
	q := newQueue(w)
	turns := share.KeyTurns{Turns: true, KeyConcurrency: w.rng.IntN(4), KeyInterval: w.rng.Int64N(2) * 40}
	if err := runCoalescing(e, share.KeyTurns{Turns: true, KeyConcurrency: turns.KeyConcurrency}); err != nil {
		return err
	}
	q.limits = &keyLimits{KeyTurns: turns, lastStart: map[leaderAndKey]keyStart{}, postponedUntil: map[leaderAndKey]int64{}}
	q.leaderSettings.KeyTurns = turns
	nemesis := sim.NewNemesis(e, faultPhase, 60, []sim.Fault{
		faultOf("leader", time.Second, q.elect), faultOf("store", time.Second, q.store.failOver), faultOf("compaction", time.Second, q.store.compact),
	})

	check := func() error { return w.err }
	if err := e.RunUntil(faultPhase, check); err != nil {
		return err
	}
	nemesis.Stop()
	w.faultsEnded = true
	for end := faultPhase + healPhase; end == faultPhase+healPhase || (end <= w.healEnd() && w.busy()); end += healPhase {
		if err := e.RunUntil(end, check); err != nil {
			return err
		}
	}
	q.final()
	return w.err
}

func (q *queue) StableEnd() int64   { return int64(len(q.log)) }
func (q *queue) ReserveCover() bool { return false }

// checkLimits checks a delivery that is about to begin. Durable locks count under later leaders too.
func (q *queue) checkLimits(l *leader, d sharepartition.Delivery) {
	if q.limits == nil {
		return
	}
	key, now := string(d.Key), q.now()
	running := 0
	for offset, f := range q.facts {
		if int64(offset) == d.Offset || string(q.log[offset].Key) != key {
			continue
		}
		own := l.locks[int64(offset)]
		holdsOwn := own != nil && own.holder != 0 && now < own.until
		holdsInherited := own == nil && f.lock != nil && f.lock.holder != 0 && now < f.lock.knownUntil
		if holdsOwn || holdsInherited {
			running++
		}
	}
	q.assert(q.limits.KeyConcurrency == 0 || running < q.limits.KeyConcurrency, "%d starts beside %d of its key", d.Offset, running)
	if running+1 == q.limits.KeyConcurrency {
		q.engine.Mark("key at its limit")
	}

	at := leaderAndKey{l.partition, key}
	notBefore := max(q.limits.lastStart[at].intervalEnd, q.limits.postponedUntil[at])
	q.assert(now >= notBefore, "%d starts %d ms early for its key", d.Offset, notBefore-now)
	if notBefore > 0 {
		q.engine.Mark("key has waited")
	}
	q.limits.lastStart[at] = keyStart{d.Offset, now + q.limits.KeyInterval}
}

// noteGivenBack ends the interval of a record that its member gives back without having started it.
func (q *queue) noteGivenBack(l *leader, a *share.Ack) {
	at := leaderAndKey{l.partition, string(q.log[a.First].Key)}
	if q.limits != nil && a.Verdicts[0] == share.Release && a.Surplus && q.limits.lastStart[at].offset == a.First {
		delete(q.limits.lastStart, at)
	}
}

// mayPostponeKey turns some postponements of a record, which its member holds, into those of its key.
func (q *queue) mayPostponeKey(l *leader, a *share.Ack) {
	if q.limits == nil || a.Verdicts[0] != share.Release || !a.Untouched || a.Wait == 0 || !sim.Chance(q.rng, 0.3) {
		return
	}
	key := q.log[a.First].Key
	a.Key = share.KeyHash(key)
	at := leaderAndKey{l.partition, string(key)}
	until := min(q.now()+a.Wait, q.facts[a.First].expires) // the wait ends with its record
	q.limits.postponedUntil[at] = max(q.limits.postponedUntil[at], until)
	q.engine.Mark("key postponed")
}

func TestRuleKeysTakeTurns(t *testing.T) {
	b := newBench(share.Settings{Turns: true, EntriesMax: 40}, share.State{})
	for key := range 3 {
		b.add(100, fmt.Sprint(key))
	}
	first, _ := b.fetch(share.StopAtSuspect, 6)
	require.Equal(t, []int64{0, 1, 100, 101, 200, 201}, first)

	b.accept(100, 101)
	b.add(1, "new")
	next, _ := b.fetch(share.StopAtSuspect, 3)
	require.Equal(t, []int64{102, 103, 300}, next, "the keys with the fewest running records go first")
}

func TestRuleAnUnsavedVerdictChangesTheOrderButFreesNoSlot(t *testing.T) {
	accepted := share.Ack{First: 100, Last: 101, Verdicts: []int8{share.Accept}}
	expired := share.Ack{First: 100, Last: 101, Verdicts: []int8{share.Reject}, Reason: share.Expired.Message()}
	for _, ack := range []share.Ack{accepted, expired} {
		for limit, want := range map[int][]int64{0: {102, 103}, 2: nil} {
			b := newBench(share.Settings{Turns: true, KeyConcurrency: limit}, share.State{})
			b.add(100, "slow")
			b.add(100, "quick")
			first, _ := b.fetch(share.StopAtSuspect, 4)
			require.Equal(t, []int64{0, 1, 100, 101}, first)

			b.p.Acknowledge(b.now, 1, []share.Ack{ack})
			next, _ := b.fetch(share.StopAtSuspect, 2)
			require.Equal(t, want, next)
		}
	}
}

func TestRuleAnInheritedLockTakesItsKeysSlot(t *testing.T) {
	set := share.Settings{DurableLocks: true, Turns: true, KeyConcurrency: 1}
	b := newBench(set, share.State{})
	b.add(2, "a")
	got, _ := b.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{0}, got)

	next := newBench(set, b.accept())
	next.log = b.log
	next.add(1, "b")
	got, _ = next.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{2}, got)
}

func TestRuleStepsOfTheClockChangeNoKeysWait(t *testing.T) {
	const hour, interval = 3_600_000, 100
	for _, step := range []int64{-hour, hour} {
		b := newBench(share.Settings{Turns: true, KeyInterval: interval}, share.State{})
		b.now = 2 * hour
		b.add(2, "a")
		first, _ := b.fetch(share.StopAtSuspect, 2)
		require.Equal(t, []int64{0}, first)
		b.accept(0)

		b.p.Step(step)
		b.now += step + interval
		early, _ := b.fetch(share.StopAtSuspect, 2)
		require.Empty(t, early)
		b.p.Tick(b.now)
		b.now++
		require.LessOrEqual(t, b.p.WakeAt(), b.now)
		next, _ := b.fetch(share.StopAtSuspect, 2)
		require.Equal(t, []int64{1}, next)
	}
}

func TestRuleAFailingKeyLeavesEntriesToOthers(t *testing.T) {
	const entriesMax = 1000
	b := newBench(share.Settings{Turns: true, EntriesMax: entriesMax}, share.State{})
	b.add(2*entriesMax, "fails")
	for offsets, _ := b.fetch(share.StopAtSuspect, 8); len(offsets) > 0; offsets, _ = b.fetch(share.StopAtSuspect, 8) {
		for _, offset := range offsets {
			b.p.Acknowledge(b.now, 1, []share.Ack{{First: offset, Last: offset, Verdicts: []int8{share.Release}, Wait: 3_600_000}})
		}
		b.accept()
	}
	require.Less(t, b.p.Tally(b.now, 0).Retrying, int64(entriesMax/2+10))

	b.add(1, "other")
	offsets, _ := b.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{2 * entriesMax}, offsets)
}
