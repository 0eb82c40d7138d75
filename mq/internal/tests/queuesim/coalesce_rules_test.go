package queuesim

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

func (b *bench) StableEnd() int64 { return int64(len(b.log)) }
func (*bench) ReserveCover() bool { return true }

func (b *bench) addCopies(n int, key string) { b.add(n, key, share.HeaderCoalesce, "") }

// drain accepts all records, and counts them and the saves.
func (b *bench) drain(recordsPerFetch int) (runs, saves int) {
	for {
		got, _ := b.fetch(share.Plain, recordsPerFetch)
		if len(got) == 0 && !b.p.Unsaved() {
			return runs, saves
		}
		b.accept(got...)
		runs += len(got)
		saves++
	}
}

func TestRuleSkippingCostsFewWrites(t *testing.T) {
	const copies = 10_000
	for name, c := range map[string]struct {
		jobs, recordsPerFetch, entriesMax int
		newLeader                         bool
	}{
		"unread":              {jobs: 1, recordsPerFetch: 1},
		"blocked":             {jobs: 1, recordsPerFetch: 8},
		"in a backlog":        {jobs: 1, recordsPerFetch: 8, entriesMax: 100},
		"two jobs of one key": {jobs: 2, recordsPerFetch: 8},
		"under a new leader":  {jobs: 2, recordsPerFetch: 8, entriesMax: 5000, newLeader: true},
	} {
		set := share.Settings{EntriesMax: c.entriesMax}
		b := newBench(set, share.State{})
		for i := range copies {
			b.add(1, "doc", share.HeaderCoalesce, "", share.HeaderSubject, fmt.Sprint(i%c.jobs))
		}
		if c.newLeader {
			b.fetch(share.Plain, c.recordsPerFetch)
			log := b.log
			b = newBench(set, b.accept())
			b.log = log
		}

		runs, saves := b.drain(c.recordsPerFetch)
		require.Equal(t, c.jobs, runs, name)
		require.LessOrEqual(t, saves, runs+2, name)
		require.EqualValues(t, copies-runs, b.p.Outcomes().Coalesced, name)
		require.Equal(t, c.jobs, b.p.PruneCovers(), name)
	}
}

func TestRuleAnAcceptAfterALostLockMayBeFromTheEarlierRun(t *testing.T) {
	for firstHolder, furtherRuns := range map[sharepartition.Holder]int{1: 1, 2: 0} {
		b := newBench(share.Settings{}, share.State{})
		b.addCopies(1, "doc")
		b.p.Acquire(b.now, &sharepartition.Fetch{Holder: firstHolder, Records: 1, Bytes: 1 << 20}, b.log.page(b.r, 0))
		b.addCopies(3, "doc")
		b.now += lockMillis
		b.p.Tick(b.now)
		b.accept()

		runs, _ := b.drain(1) // as holder 1
		require.Equal(t, 1+furtherRuns, runs)
	}
}

func TestRuleAnAcceptMayBeFromTheRunBeforeAnotherMembers(t *testing.T) {
	b := newBench(share.Settings{}, share.State{})
	b.addCopies(1, "doc")
	for _, holder := range []sharepartition.Holder{1, 2} {
		b.p.Acquire(b.now, &sharepartition.Fetch{Holder: holder, Records: 1, Bytes: 1 << 20, Strict: true}, b.log.page(b.r, 0))
		b.addCopies(1, "doc")
		b.now += lockMillis
		b.p.Tick(b.now)
		b.accept()
	}

	runs, _ := b.drain(1) // as holder 1
	require.Equal(t, 2, runs)
}

// The member's reclaim crosses a new Partition's delivery of the same record, even within one leader epoch.
func TestRuleAReclaimedRunCoversNothing(t *testing.T) {
	b := newBench(share.Settings{Renew: true}, share.State{})
	b.addCopies(3, "doc")
	member := share.ClaimantOf("m")
	b.take(&sharepartition.Fetch{Mode: share.StopAtSuspect, Claimant: member, Records: 1})
	_, granted := b.p.Reclaim(b.now, 1, member, share.Reclaim{Count: 1})
	require.True(t, granted)
	b.accept(0)

	runs, _ := b.drain(1)
	require.Equal(t, 1, runs)
}

func TestRuleCopiesAmongOrdinaryJobsHoldUpNoOther(t *testing.T) {
	b := newBench(share.Settings{EntriesMax: 40}, share.State{})
	b.addCopies(1, "hot")
	b.fetch(share.Plain, 1)
	for range 100 {
		b.addCopies(1, "hot")
		b.add(1, "ordinary")
	}
	runs, _ := b.drain(1)
	require.Equal(t, 100, runs)
}

func TestRuleDeadLettersAndRecordsWithoutAKeyDoNotCoalesce(t *testing.T) {
	b := newBench(share.Settings{}, share.State{})
	b.add(3, "doc", share.HeaderCoalesce, "", share.LetterGroup, "another")
	b.addCopies(3, "")
	runs, _ := b.drain(1)
	require.Equal(t, 6, runs)
}

func TestRuleADeadLetterStandsForTheCopiesOfItsLastAttempt(t *testing.T) {
	verdict := func(v int8) func(*bench) {
		return func(b *bench) { b.p.Acknowledge(b.now, 1, []share.Ack{{Verdicts: []int8{v}}}) }
	}
	fail := verdict(share.Release)
	loseLock := func(b *bench) { b.p.Tick(b.now + lockMillis) }
	letters := share.Settings{DeadLetters: "dead", LetterCopies: true}
	giveBackUnderALowerLimit := func(b *bench) {
		lower := letters
		lower.DeliveriesMax = 1
		lower.LocksMax = 1
		b.p.Configure(&lower)
		b.p.Acknowledge(b.now, 1, []share.Ack{{Verdicts: []int8{share.Release}, Untouched: true}})
	}

	for name, c := range map[string]struct {
		settings share.Settings
		mode     share.Mode
		end      func(*bench)
		next     int64
	}{
		"failed":                  {letters, share.StopAtSuspect, fail, 5},
		"lock lost":               {letters, share.Plain, loseLock, 5},
		"rejected":                {letters, share.Plain, verdict(share.Reject), 1},
		"not attempted":           {letters, share.Plain, giveBackUnderALowerLimit, 1},
		"ignoring suspects":       {letters, share.Relaying, fail, 5},
		"no dead letters":         {share.Settings{LetterCopies: true}, share.Plain, fail, 1},
		"letters without payload": {share.Settings{DeadLetters: "dead"}, share.Plain, fail, 1},
	} {
		b := newBench(c.settings, share.State{})
		b.addCopies(1, "doc")
		for _, end := range []func(*bench){fail, fail, fail, fail, c.end} {
			b.fetch(c.mode, 1)
			b.addCopies(1, "doc")
			end(b)
			b.accept()
		}
		if b.p.HasLetters() {
			b.p.AssignBatchID(1, 1)
			b.accept()
			var redrivable []int64
			if c.settings.LetterCopies {
				redrivable = []int64{0}
			}
			b.p.LettersWritten(redrivable)
			b.accept()
		}

		got, _ := b.fetch(c.mode, 1)
		require.Equal(t, []int64{c.next}, got, name)
	}
}
