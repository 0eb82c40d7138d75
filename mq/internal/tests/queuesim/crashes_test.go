package queuesim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

const second = 1000

// fetchAs takes a last try if one is ready, and otherwise any record.
func (b *bench) fetchAs(w share.Worker) (got []sharepartition.Delivery, lastTry bool) {
	b.p.Tick(b.now)
	f := sharepartition.Fetch{Mode: share.StopAtSuspect, Worker: w, Records: 1}
	got = b.take(&f)
	if f.Suspects {
		got = b.take(&sharepartition.Fetch{Mode: share.Alone, Worker: w, Records: 4})
	}
	b.accept()
	return got, f.Suspects
}

// crashUntilGivenUp lets record 0 end each member that gets it. It returns the seconds that each delivery has waited,
// and the number of last tries. uptime returns the members' age at a time after the last crash.
func (b *bench) crashUntilGivenUp(t *testing.T, jobQueue bool, uptime func(sinceCrash int64) int64) (waits []int64, lastTries int) {
	for crashed := b.now; b.p.Tally(b.now, 0).First == 0 || len(waits) == 0; {
		require.Less(t, len(waits), 20, "the record is never given up")
		got, lastTry := b.fetchAs(share.Worker{JobQueue: jobQueue, Uptime: uptime(b.now - crashed)})
		if len(got) == 0 {
			b.now += second
			continue
		}

		waits = append(waits, (b.now-crashed)/second)
		if lastTry {
			lastTries++
		}
		b.p.Leave(b.now, 1, false)
		b.accept()
		crashed = b.now
	}
	return waits, lastTries
}

func TestRuleASuspectWaitsLongerAfterEachCrash(t *testing.T) {
	oldFleet := func(int64) int64 { return 1e8 }
	slowRestart := func(sinceCrash int64) int64 { return max(sinceCrash-10*second, 0) }
	for name, c := range map[string]struct {
		jobQueue              bool
		uptime                func(int64) int64
		waits                 []int64
		lastTries, deliveries int
	}{
		"from the crash": {true, oldFleet, []int64{0, 0, 5, 30, 120, 600, 1800}, 2, 1},
		"from the start": {true, slowRestart, []int64{0, 0, 15, 40, 130, 610, 1810}, 2, 1},
		"bare queue":     {false, oldFleet, []int64{0, 0, 5, 5, 5, 5, 5}, 5, 5},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(share.Settings{DeadLetters: "dead"}, share.State{})
			b.now = 1e9
			b.add(1, "")
			waits, lastTries := b.crashUntilGivenUp(t, c.jobQueue, c.uptime)
			require.Equal(t, c.waits, waits)
			require.Equal(t, c.lastTries, lastTries)
			letters, _ := b.p.Letters(1)
			require.Equal(t, []share.Letter{{Fate: share.Exhausted, Count: c.deliveries, Reason: sharepartition.ReasonCrashed}}, letters)
		})
	}
}

// Release 7e23e7a3 has stored up to 15 crashes in company, and others of a job that ran alone.
func TestRuleStoredCrashesCondemnNoJobWithoutALastTry(t *testing.T) {
	for _, crashes := range []share.Crashes{15, 0x22, 0x32, 0x7f} {
		b := newBench(share.Settings{DeadLetters: "dead"}, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Crashes: crashes}}})
		b.now = 1e9
		b.add(1, "")
		waits, _ := b.crashUntilGivenUp(t, true, func(sinceCrash int64) int64 { return sinceCrash })
		require.EqualValues(t, 1800, waits[len(waits)-1], "%#x", crashes)
	}
}

func TestRuleACrashGoesByTheRuleOfItsOwnMember(t *testing.T) {
	b := newBench(share.Settings{DeadLetters: "dead"}, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Crashes: 6}}})
	b.now = 1e9
	b.add(1, "")
	b.fetchAs(share.Worker{Uptime: share.CrashWaitMin})

	b.fetchAs(share.Worker{JobQueue: true})
	b.p.Leave(b.now, 1, false)
	b.accept()
	b.fetchAs(share.Worker{JobQueue: true})
	require.False(t, b.p.HasLetters(), "the job has not had its long waits")
}

func TestRuleRetryNowClearsTheCrashes(t *testing.T) {
	b := newBench(share.Settings{DeadLetters: "dead"}, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Crashes: 6}}})
	b.now = 1e9
	b.add(1, "")
	b.p.RetryNow(b.now, func(int64) bool { return true })
	require.Equal(t, []share.Run{{}}, b.accept().Runs)

	waits, _ := b.crashUntilGivenUp(t, true, func(int64) int64 { return 1e8 })
	require.Equal(t, []int64{0, 0, 5, 30, 120, 600, 1800}, waits)
}

func TestRuleWaitingSuspectsHoldUpNoRecordAndComeBackApart(t *testing.T) {
	b := newBench(share.Settings{}, share.State{Next: 8, Recall: 8, Runs: []share.Run{{Last: 7, Crashes: 4}}})
	b.now = 1e9
	b.add(9, "")
	got, _ := b.fetchAs(share.Worker{JobQueue: true})
	require.EqualValues(t, 8, got[0].Offset)

	due := map[int64]bool{}
	for _, a := range b.p.Retrying(b.now, 0, 9) {
		require.Contains(t, a.LastError, "4 crashes")
		due[a.At/second] = true
	}
	require.Len(t, due, 8)
	require.EqualValues(t, 8, b.p.Tally(b.now, 0).Retrying)
}
