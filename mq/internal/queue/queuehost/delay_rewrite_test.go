package queuehost

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const day = 24 * time.Hour

// withOnlyDelays is withCluster without the queue and the store, whose timers would make virtual days costly.
func withOnlyDelays(t *testing.T, test func(*fakeCluster)) {
	withCluster(t, self, func(t *fakeCluster) {
		t.keepOnlyDelays()
		test(t)
	})
}

func (c *fakeCluster) keepOnlyDelays() {
	c.Set(zklayout.GroupConfigPath("q"), zklayout.EncodeConfig(nil))
	c.s.ImageChanged()
	c.s.Stores.Resign(0)
}

func (c *fakeCluster) cancelDelayed(id string) {
	c.Helper()
	found := c.manage(queueadmin.FindDelayed, queueadmin.Queue{ID: queueadmin.Name(id)}).Messages
	require.Len(c, found, 1)
	require.EqualValues(c, 1, c.manage(queueadmin.CancelDelayed, queueadmin.Queue{Cancel: map[int32][]int64{0: {found[0].First}}}).Changed)
}

// everWritten returns how often a text was appended to the log of delays, and the bytes of all appends.
func (c *fakeCluster) everWritten(text string) (count, size int) {
	log := c.logs[delay.Topic]
	log.mu.Lock()
	defer log.mu.Unlock()
	for _, b := range log.batches {
		count += bytes.Count(b, []byte(text))
		size += len(b)
	}
	return count, size
}

// sendPadded sends n delayed messages of 100 KB for one due time. Their values begin with a prefix and a number.
func (c *fakeCluster) sendPadded(prefix string, n int, due time.Time) (values []string) {
	c.configureTopic("jobs", "max.message.bytes", "1000000")
	for i := range n {
		m := delayed(fmt.Sprint(prefix, i), time.Until(due))
		m.add("padding", strings.Repeat("x", 100_000))
		c.sendDelayed(m)
		values = append(values, string(m.value))
	}
	return values
}

func TestIdleRemindersStayAndOthersMoveOnceInFiveDays(t *testing.T) {
	withOnlyDelays(t, func(t *fakeCluster) {
		reminders := make([]message, 2000)
		for i := range reminders {
			reminders[i] = delayed(fmt.Sprintf("reminder-%d.", i), 30*day)
		}
		for some := range slices.Chunk(reminders, 100) {
			t.sendDelayed(some...)
		}
		_, before := t.everWritten("")
		elapse(12 * day)
		t.reelect(delay.Topic)
		elapse(time.Hour)
		_, after := t.everWritten("")
		require.Equal(t, before, after, "idle reminders cause no write")

		for i := range 14 {
			t.cancelDelayed(fmt.Sprintf("reminder-%d.", 100+i))
			elapse(day)
			if i >= 5 {
				require.NotContains(t, t.valuesIn(delay.Topic), fmt.Sprintf("reminder-%d.", 100+i-5))
			}
		}
		mentions, _ := t.everWritten("reminder-7.") // as the value and as the id
		require.Equal(t, 1+3, mentions/2, "it has moved on the days 0, 5 and 10")

		elapse(5 * day)
		require.Len(t, strings.Fields(t.valuesIn("jobs")), len(reminders)-14)
	})
}

func TestRewriteWaitsForRoom(t *testing.T) {
	withOnlyDelays(t, func(t *fakeCluster) {
		t.sendDelayed(delayed("later", 30*day), delayed("erased", time.Minute), delayed("meanwhile", 6*day))
		t.logs[delay.Topic].lacksRoom.Store(true)
		elapse(4 * day)
		require.Empty(t, t.s.DescribeLateErasure())
		elapse(3 * day)
		require.Contains(t, t.s.DescribeLateErasure(), "erasure is late")
		require.Equal(t, "erased meanwhile", t.valuesIn("jobs"))
		require.Zero(t, t.logStart(delay.Topic))

		t.logs[delay.Topic].lacksRoom.Store(false)
		elapse(2 * time.Minute)
		require.Empty(t, t.s.DescribeLateErasure())
		require.NotContains(t, t.valuesIn(delay.Topic), "erased")
		elapse(30 * day)
		require.Equal(t, "erased meanwhile later", t.valuesIn("jobs"))
	})
}

// The messages of one due time fill several slices and several parts of a round. The rewrite stops halfway, with the
// older messages behind the younger ones.
func TestUnfinishedRewriteKeepsTheOrder(t *testing.T) {
	withOnlyDelays(t, func(t *fakeCluster) {
		due := time.Now().Add(10 * day)
		want := t.sendPadded("a", 150, due)
		t.sendDelayed(delayed("erased", time.Minute))
		elapse(5*day + 500*time.Millisecond)
		t.logs[delay.Topic].lacksRoom.Store(true)
		want = append(want, t.sendPadded("b", 2, due)...)

		moves, _ := t.everWritten(delay.HeaderFirst)
		require.Positive(t, moves)
		require.Less(t, moves, 100, "a slice waits until the previous one is trimmed")
		t.reelect(delay.Topic)
		elapse(time.Until(due))
		require.Equal(t, "erased", t.valuesIn("jobs"))
		elapse(time.Millisecond)
		require.Equal(t, want, strings.Fields(t.valuesIn("jobs"))[1:])
	})
}

func TestTightDiskIsFreedInSlices(t *testing.T) {
	withOnlyDelays(t, func(t *fakeCluster) {
		t.logs[delay.Topic].lacksRoom.Store(true)
		want := t.sendPadded("late", 100, time.Now().Add(day))
		t.sendPadded("soon", 150, time.Now().Add(time.Hour))
		elapse(time.Hour + 500*time.Millisecond)
		moves, _ := t.everWritten(delay.HeaderFirst)
		require.Less(t, moves, 100)

		elapse(time.Minute)
		require.GreaterOrEqual(t, t.logStart(delay.Topic), int64(250))
		elapse(day)
		require.Equal(t, want, strings.Fields(t.valuesIn("jobs"))[150:])
	})
}

func TestRefusedMessagesKeepTheOrderOfTheirDueTimes(t *testing.T) {
	withOnlyDelays(t, func(t *fakeCluster) {
		log := t.logs[delay.Topic]
		t.produceCode.Store(int32(kerr.NotEnoughReplicas))
		t.endEpoch("jobs")
		second, first := delayed("second", 2*time.Second), delayed("first", time.Second)
		overdue := t.batchOf(batch.NewSpec(), second, first)
		batch.SetLogAppendTime(overdue, t.s.now()-5000)
		log.add(overdue)
		elapse(3 * time.Minute)
		moves, _ := t.everWritten(delay.HeaderFirst)
		require.Positive(t, moves)

		t.produceCode.Store(0)
		elapse(time.Minute)
		require.Equal(t, "first second", t.valuesIn("jobs"))
	})
}

func TestOnlyWaitingMessagesWithoutANameHaveSendTimes(t *testing.T) {
	withOnlyDelays(t, func(t *fakeCluster) {
		needsIDsFrom := func(sent int64) bool {
			return t.s.QueryNeeds(&share.NeedsQuery{Delays: []string{"jobs"}}).SendTimes["jobs"].Contains(sent)
		}
		sendAndWait := func(m message) (sent int64) {
			sent = t.s.now()
			t.sendDelayed(m)
			elapse(time.Hour)
			return sent
		}
		named := delayed("named", 300*day)
		named.add(share.HeaderReplace, "1")
		waiting, cancelled, withName := sendAndWait(delayed("waiting", 300*day)), sendAndWait(delayed("cancelled", 300*day)), sendAndWait(named)
		require.True(t, needsIDsFrom(cancelled))

		t.cancelDelayed("cancelled")
		elapse(day + time.Minute)
		for range 2 {
			require.Equal(t, []bool{true, false, false}, []bool{needsIDsFrom(waiting), needsIDsFrom(cancelled), needsIDsFrom(withName)})
			t.reelect(delay.Topic)
			elapse(time.Minute)
		}
	})
}
