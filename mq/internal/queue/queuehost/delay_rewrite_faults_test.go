package queuehost

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// rewriteTest has a log whose messages fill three slices of a rewrite, and are all due on the seventh day.
type rewriteTest struct {
	*fakeCluster
	machine    *clock.Machine
	began, due time.Time // by the true clock
	want       []string
}

func withRewrite(t *testing.T, test func(*rewriteTest)) {
	machine := clock.NewMachine()
	withClusterOn(t, machine, self, func(c *fakeCluster) {
		c.keepOnlyDelays()
		t := &rewriteTest{fakeCluster: c, machine: machine, began: time.Now(), due: time.Now().Add(7 * day)}
		t.want = t.sendPadded("a", 100, t.due)
		test(t)
	})
}

// setClock makes the machine's clock wrong by so much.
func (t *rewriteTest) setClock(by time.Duration) {
	t.machine.Set(by)
	t.s.ClockStepped()
	synctest.Wait()
}

func (t *rewriteTest) elapseTo(sinceBegin time.Duration) { elapse(time.Until(t.began.Add(sinceBegin))) }

// passFirstSlice causes a rewrite, and returns between its first two slices.
func (t *rewriteTest) passFirstSlice() {
	t.sendDelayed(delayed("erased", time.Minute))
	t.elapseTo(5*day + 100*time.Millisecond)
	require.Contains(t, t.valuesIn(delay.Topic), "erased")
	require.Positive(t, t.logStart(delay.Topic))
}

// requirePunctual checks that the wanted messages arrive on time, once and in order, and that the rewrite has ended.
func (t *rewriteTest) requirePunctual() {
	arrived := func() []string {
		return slices.DeleteFunc(strings.Fields(t.valuesIn("jobs")), func(value string) bool { return !slices.Contains(t.want, value) })
	}
	elapse(time.Until(t.due))
	require.Empty(t, arrived(), "early")
	require.NotContains(t, t.valuesIn(delay.Topic), "erased")
	elapse(time.Second)
	require.Equal(t, t.want, arrived())
	t.reelect(delay.Topic)
	elapse(2 * time.Hour)
	require.Equal(t, t.want, arrived())
}

func TestRewriteThroughAStepOfTheClock(t *testing.T) {
	for name, errors := range map[string][]time.Duration{
		"back":                 {-time.Hour},
		"back, and corrected":  {-time.Hour, 0},
		"ahead, and corrected": {time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withRewrite(t, func(t *rewriteTest) {
				t.passFirstSlice()
				for _, by := range errors {
					t.setClock(by)
					elapse(5 * time.Minute)
				}
				t.requirePunctual()
			})
		})
	}
}

// The messages are old enough by any clock. Only the jump makes a later one end.
func TestRewriteDoesNotBeginUnderAClockThatHasJumpedAhead(t *testing.T) {
	withRewrite(t, func(t *rewriteTest) {
		t.elapseTo(6 * day)
		t.sendDelayed(delayed("erased", 30*time.Minute))
		t.setClock(time.Hour)
		elapse(5 * time.Minute)
		t.setClock(0)
		t.requirePunctual()
	})
}

func TestMostlyDeliveredLogDoesNotMoveUnderAClockThatHasJumpedAhead(t *testing.T) {
	withRewrite(t, func(t *rewriteTest) {
		t.sendPadded("erased", 120, time.Now().Add(30*time.Minute))
		t.setClock(time.Hour)
		elapse(5 * time.Minute)
		t.setClock(0)
		t.requirePunctual()
	})
}

func TestRewriteGoesOnUnderAClockThatStaysAhead(t *testing.T) {
	withRewrite(t, func(t *rewriteTest) {
		t.passFirstSlice()
		t.setClock(time.Hour)
		elapse(15 * time.Minute)
		require.NotContains(t, t.valuesIn(delay.Topic), "erased")
		t.due = t.due.Add(-time.Hour)
		t.requirePunctual()
	})
}

// stage opens a transaction with some messages, and returns the function that commits it.
func (c *fakeCluster) stage(messages ...message) (commit func()) {
	log := c.logs[delay.Topic]
	log.change(func() { log.openFrom = log.end })
	for _, m := range messages {
		for i := range m.headers {
			if m.headers[i].Key == delay.HeaderWait {
				m.headers[i].Key = delay.HeaderStaged
			}
		}
	}
	c.store(messages...)
	return func() {
		log.change(func() { log.openFrom = share.Never })
		synctest.Wait()
	}
}

func TestRewritePassesAnOpenTransaction(t *testing.T) {
	for _, reelects := range []bool{false, true} {
		withRewrite(t, func(t *rewriteTest) {
			t.sendDelayed(delayed("erased", time.Minute))
			t.elapseTo(5*day - time.Second)
			commit := t.stage(delayed("staged", time.Until(t.due)))
			t.want = append(append(t.want, "staged"), t.sendPadded("b", 50, t.due)...)
			elapse(time.Minute)
			require.NotContains(t, t.valuesIn(delay.Topic), "erased")
			if reelects {
				t.reelect(delay.Topic)
				elapse(2 * time.Minute)
			}
			commit()
			t.requirePunctual()
		})
	}
}

// The schedules lie between the messages. Their ticks fall before, on and after each slice.
func TestSchedulesTickOnceDuringARewrite(t *testing.T) {
	for _, reelects := range []bool{false, true} {
		withRewrite(t, func(t *rewriteTest) {
			var schedules []string
			for i, millis := range []time.Duration{-1, 0, 1, 999, 1000, 1001, 1999, 2000, 2001, 60_000} {
				first := 5*day + millis*time.Millisecond
				sinceEpoch := time.Duration(t.began.Add(first).UnixNano())
				m := t.schedule(fmt.Sprint("s", i), fmt.Sprint("every ", sinceEpoch), first)
				m.remove(share.HeaderID)
				m.add(share.HeaderID, string(m.value))
				t.store(m)
				schedules = append(schedules, string(m.value))
				t.want = append(t.want, t.sendPadded(fmt.Sprint("b", i), 3, t.due)...)
			}
			t.passFirstSlice()
			if reelects {
				t.endEpoch(delay.Topic)
			}
			elapse(5 * time.Minute)
			require.ElementsMatch(t, schedules, strings.Fields(t.valuesIn("jobs"))[1:])
			t.requirePunctual()
			require.Equal(t, queueadmin.Counts{Schedules: int64(len(schedules))}, t.counts(queueadmin.CountDelayed))
		})
	}
}
