package queuehost

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func (c *fakeCluster) topicIDText(topic string) string {
	return hex.EncodeToString(c.Image().Topics.Get(topic).ID[:])
}

// schedule returns a schedule as a leader has accepted it, with its first tick some time from now.
func (c *fakeCluster) schedule(value, text string, first time.Duration) message {
	m := named(value, max(first, 0))
	m.add(delay.HeaderRepeat, text)
	m.add(delay.HeaderAt, fmt.Sprint(time.Now().Add(first).UnixMilli()))
	m.add(delay.HeaderTopicID, c.topicIDText("jobs"))
	return m
}

// store appends to the log of delays, without a check.
func (c *fakeCluster) store(messages ...message) {
	c.logs[delay.Topic].add(c.batchOf(batch.NewSpec(), messages...))
	synctest.Wait()
}

func (c *fakeCluster) storeSchedule(value, text string, first time.Duration) {
	c.store(c.schedule(value, text, first))
}

func TestScheduleInAnUnknownZoneIsKeptAndRetried(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.storeSchedule("old", "* * * * * in Europe/Atlantis", time.Minute)
		elapse(5*time.Minute + 30*time.Second)
		require.Equal(t, "old", t.valuesIn("jobs"), "the tick that was computed")
		require.Equal(t, 5, strings.Count(t.logged(), "the next tick of a schedule cannot be computed"))
		require.Equal(t, queueadmin.Counts{Schedules: 1}, t.counts(queueadmin.CountDelayed))

		t.reelect(delay.Topic)
		t.storeSchedule("new", "* * * * *", 30*time.Second)
		elapse(2 * time.Minute)
		require.Equal(t, "old new new", t.valuesIn("jobs"))
		require.EqualValues(t, 1, t.counts(queueadmin.CountDelayed).Schedules)
	})
}

func TestScheduleWithoutAComputedTickResumesAfterItsLast(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := named("s", 90*time.Second)
		m.add(delay.HeaderRepeat, "1 * * * *")
		m.add(delay.HeaderLast, fmt.Sprint(time.Now().UnixMilli()))
		m.add(delay.HeaderFirst, "0")
		m.add(delay.HeaderTopicID, t.topicIDText("jobs"))
		t.logs[delay.Topic].add(t.batchOf(batch.NewSpec(), m))
		elapse(2 * time.Minute)
		require.Equal(t, "s", t.valuesIn("jobs"), "the tick at 00:01 was owed")
		elapse(time.Hour)
		require.Equal(t, "s s", t.valuesIn("jobs"))
	})
}

// The new version's first tick was computed just before that tick, and its append took a little longer.
func TestScheduleBeginsAtItsTimestamp(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		elapse(time.Minute + 2*time.Millisecond)
		t.storeSchedule("s", "every 1m0s", -2*time.Millisecond)
		elapse(30 * time.Second)
		require.Empty(t, t.valuesIn("jobs"))
		elapse(time.Minute)
		require.Equal(t, "s", t.valuesIn("jobs"))
	})
}

func TestOnlyTheLatestTickWaitsForAnUnavailableTopic(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.produceCode.Store(int32(kerr.NotEnoughReplicas))
		t.storeSchedule("s", "every 1m0s", time.Minute)
		elapse(10*time.Minute + 30*time.Second)
		require.EqualValues(t, 1, t.counts(queueadmin.CountDelayed).Delayed)
		waiting := t.manage(queueadmin.ListDelayed, queueadmin.Queue{}).Messages
		latest := fmt.Append(nil, time.Now().Truncate(time.Minute).UnixMilli())
		require.Contains(t, waiting[len(waiting)-1].Headers, queueadmin.Header{Key: share.HeaderTick, Value: latest})

		t.storeSchedule("t", "every 1m0s", 30*time.Second) // it must not end the tick that waits
		t.produceCode.Store(0)
		elapse(time.Minute)
		require.Equal(t, "s t", t.valuesIn("jobs"))
	})
}

// The first tick is still in the log of delays when that log becomes unavailable too.
func TestTickThatWaitsThroughAnOutageGivesWayToTheLatest(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		log := t.logs[delay.Topic]
		t.produceCode.Store(int32(kerr.NotEnoughReplicas))
		t.storeSchedule("s", "every 1m0s", time.Minute)
		elapse(90*time.Second + 500*time.Millisecond)
		log.change(func() { log.readCode = kerr.KafkaStorageError })
		elapse(10 * time.Minute)

		t.produceCode.Store(0)
		log.change(func() { log.readCode = kerr.None })
		elapse(20 * time.Second)
		require.Equal(t, "s", t.valuesIn("jobs"))
	})
}

func TestCancellingAListedTickSparesItsSchedule(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.produceCode.Store(int32(kerr.NotEnoughReplicas))
		t.storeSchedule("s", "every 1m0s", time.Minute)
		elapse(90 * time.Second)
		waiting := t.manage(queueadmin.ListDelayed, queueadmin.Queue{}).Messages
		tick := waiting[len(waiting)-1]
		require.Empty(t, tick.Repeat)

		require.EqualValues(t, 1, t.manage(queueadmin.CancelDelayed, queueadmin.Queue{Cancel: map[int32][]int64{0: {tick.First}}}).Changed)
		t.produceCode.Store(0)
		elapse(20 * time.Second)
		require.Empty(t, t.valuesIn("jobs"))
		elapse(20 * time.Second)
		require.Equal(t, "s", t.valuesIn("jobs"))
	})
}

// The first version is due when the second is sent, so both wait for the next leader, and have the same latest tick.
func TestTwoOverdueVersionsSendOneTick(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		elapse(time.Hour + 30*time.Second)
		var versions []message
		for i, value := range []string{"old", "new"} {
			m := named(value, 0)
			m.add(delay.HeaderRepeat, "every 1m0s")
			m.add(delay.HeaderAt, fmt.Sprint(time.Now().Truncate(time.Hour).Add(time.Duration(i-10)*time.Minute).UnixMilli()))
			m.add(delay.HeaderFirst, fmt.Sprint(i))
			m.add(delay.HeaderTopicID, t.topicIDText("jobs"))
			versions = append(versions, m)
		}
		t.logs[delay.Topic].add(t.batchOf(batch.NewSpec(), versions...))
		elapse(10 * time.Second)
		require.Equal(t, "new", t.valuesIn("jobs"))
		elapse(time.Minute)
		require.Equal(t, "new new", t.valuesIn("jobs"))
	})
}

// The leader has begun to move the old version before its tick. The edit is appended before the copy.
func TestScheduleIsEditedWhileItMoves(t *testing.T) {
	const tick = 6 * day
	for name, c := range map[string]struct {
		editAt time.Duration // since the tick
		edit   func(*fakeCluster) message
		want   string
	}{
		"after its tick":  {time.Second, func(c *fakeCluster) message { return c.schedule("new", "every 1m0s", 59*time.Second) }, "old new"},
		"before its tick": {-time.Second, func(c *fakeCluster) message { return c.schedule("new", "1 * * * *", 61*time.Second) }, "new"},
		"by a job":        {time.Second, func(*fakeCluster) message { return named("job", 0) }, "job old"},
	} {
		t.Run(name, func(t *testing.T) {
			withOnlyDelays(t, func(t *fakeCluster) {
				log := t.logs[delay.Topic]
				t.storeSchedule("old", "0 0 7 * *", tick)
				log.lacksRoom.Store(true)
				t.sendDelayed(delayed("erased", time.Minute))
				elapse(tick - 2*time.Minute)

				tickAt := time.Now().Add(2 * time.Minute)
				log.beforeRead.Store(new(func() {
					log.beforeRead.Store(nil)
					time.Sleep(time.Until(tickAt.Add(c.editAt)))
					log.add(t.batchOf(batch.NewSpec(), c.edit(t)))
					time.Sleep(2 * time.Second)
				}))
				log.lacksRoom.Store(false)
				elapse(3*time.Minute + 30*time.Second)
				require.Nil(t, log.beforeRead.Load())
				require.ElementsMatch(t, strings.Fields(c.want), strings.Fields(t.valuesIn("jobs"))[1:])

				t.reelect(delay.Topic)
				require.EqualValues(t, strings.Count(c.want, "new"), t.counts(queueadmin.CountDelayed).Schedules)
			})
		})
	}
}

// An earlier leader's rules for the zone have put the tick at 9:00. By this leader's it has passed at 8:00.
func TestScheduleThatIsSentAgainKeepsTheTickOfOtherZoneRules(t *testing.T) {
	for text, want := range map[string]string{"0 8 * * *": "again", "0 8 * * 0-6": ""} {
		for _, hasTicked := range []bool{false, true} {
			withCluster(t, self, func(t *fakeCluster) {
				elapse(7 * time.Hour)
				planned := t.schedule("old", "0 8 * * *", 2*time.Hour)
				if hasTicked {
					planned.add(delay.HeaderFirst, "0")
					planned.add(delay.HeaderLast, fmt.Sprint(time.Now().Add(-22*time.Hour).UnixMilli()))
				}
				t.store(planned)
				elapse(90 * time.Minute)
				t.storeSchedule("new", text, 23*time.Hour+30*time.Minute)
				elapse(10 * time.Minute)
				t.storeSchedule("again", text, 23*time.Hour+20*time.Minute)
				elapse(19 * time.Minute)
				require.Empty(t, t.valuesIn("jobs"))

				t.reelect(delay.Topic)
				elapse(2 * time.Minute)
				require.Equal(t, want, t.valuesIn("jobs"), text)
				elapse(25 * time.Hour)
				require.Equal(t, strings.TrimSpace(want+" again"), t.valuesIn("jobs"), text)
				require.EqualValues(t, 1, t.counts(queueadmin.CountDelayed).Schedules)
			})
		}
	}
}
