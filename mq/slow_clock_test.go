package mq

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const slowDay = 24 * time.Hour

// to1970 returns the error of a clock that has just been reset.
func to1970() time.Duration { return time.Until(time.Unix(60, 0)) }

// reboot kills broker 1, and starts it with a clock that is wrong by so much.
func (t *clockTest) reboot(wrong time.Duration) {
	t.elapse(100 * time.Millisecond)
	require.NoError(t, t.cluster.Kill(1))
	t.clocks[1].Set(wrong)
	require.NoError(t, t.cluster.Restart(t.ctx, 1))
}

// withSlowClock runs fn for each way in which a lone broker's clock can fall behind and be corrected.
func withSlowClock(t *testing.T, fn func(t *clockTest, fallBehind, correct func())) {
	step := func(t *clockTest, wrong time.Duration) {
		t.clocks[1].Set(wrong)
		t.elapse(3 * time.Second)
	}
	boot := func(t *clockTest) { t.reboot(to1970()) }
	for name, c := range map[string]struct{ fallBehind, correct func(*clockTest) }{
		"corrected":              {boot, func(t *clockTest) { step(t, 0) }},
		"corrected at a restart": {boot, func(t *clockTest) { t.reboot(0) }},
		"restarted before":       {boot, func(t *clockTest) { boot(t); t.elapse(time.Second); step(t, 0) }},
		"restarted afterwards":   {boot, func(t *clockTest) { step(t, 0); t.reboot(0) }},
		"corrected in two steps": {boot, func(t *clockTest) { step(t, -100*slowDay); step(t, 0) }},
		"set back while running": {func(t *clockTest) { step(t, -9*slowDay) }, func(t *clockTest) { t.reboot(0) }},
	} {
		t.Run(name, func(t *testing.T) {
			withClocks(t, processes(1), func(t *clockTest) {
				fn(t, func() { c.fallBehind(t) }, func() { c.correct(t) })
			})
		})
	}
}

// writeOld creates a topic, and writes a record whose timestamp is older than the retention.
func (t *clockTest) writeOld(topic string, brokers ...int32) {
	require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic, Assignment: [][]int32{brokers}}))
	t.write(&Record{Topic: topic, Timestamp: time.Now().Add(-50 * slowDay)})
}

func TestRecordsOfASlowClockAgeFromTheCorrection(t *testing.T) {
	withSlowClock(t, func(t *clockTest, fallBehind, correct func()) {
		t.fill("before", nil, 1)
		fallBehind()
		t.writeOld("meanwhile", 1)
		require.Positive(t, t.log.Count("the clock lies behind"))
		correct()
		t.writeOld("after", 1)

		t.reboot(6 * slowDay)
		t.elapse(3 * time.Second)
		require.Zero(t, t.logStart("before"))
		require.Zero(t, t.logStart("meanwhile"))
		require.EqualValues(t, 1, t.logStart("after"), "under a sound clock the timestamp counts")

		t.reboot(to1970()) // a later correction does not concern these records
		t.reboot(7*slowDay + time.Minute)
		t.elapse(3 * time.Second)
		require.EqualValues(t, 1, t.logStart("meanwhile"))
	})
}

// The clock was ahead and is right now, so no correction will come.
func TestRetentionGoesOnBehindAWrongSavedDate(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		t.reboot(1000 * slowDay)
		t.reboot(0)
		t.fill("brief", briefly, 1)
		t.elapse(4 * time.Second)
		require.EqualValues(t, 1, t.logStart("brief"))
	})
}

// Broker 2 follows during the tie. Broker 3 copies the record only afterwards.
func TestRecordsOfATiedVoteSurviveLaterLeaders(t *testing.T) {
	clocks := processes(3)
	clocks[1].Set(-9 * slowDay)
	withClocks(t, clocks, func(t *clockTest) {
		for topic, brokers := range map[string][]int32{"second": {1, 2, 3}, "third": {1, 3, 2}} {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic, Assignment: [][]int32{brokers}}))
		}
		require.NoError(t, t.cluster.Kill(3))
		t.elapse(11 * time.Minute) // its vote runs out
		old := time.Now().Add(-50 * slowDay)
		t.write(&Record{Topic: "second", Timestamp: old}, &Record{Topic: "third", Timestamp: old})
		require.Positive(t, t.log.Count("the vote of the clocks is tied"))

		require.NoError(t, t.cluster.Restart(t.ctx, 3))
		t.elapse(5 * time.Second)
		require.NoError(t, t.cluster.Kill(1))
		t.elapse(5 * time.Second)
		require.Equal(t, []int32{2, 3}, []int32{t.cluster.Leader("second", 0), t.cluster.Leader("third", 0)})
		require.Zero(t, t.logStart("second"))
		require.Zero(t, t.logStart("third"))
	})
}

func TestTombstonesOfASlowClockStay(t *testing.T) {
	withSlowClock(t, func(t *clockTest, fallBehind, correct func()) {
		configs := map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"}
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "keys", Configs: configs}))
		fallBehind()
		t.write(&Record{Topic: "keys", Key: []byte("a"), Value: []byte("1")}, &Record{Topic: "keys", Key: []byte("a")})
		t.elapse(11 * time.Second)
		require.Len(t, t.records("keys"), 1)
		correct()

		t.reboot(time.Hour)
		t.elapse(11 * time.Second)
		require.Len(t, t.records("keys"), 1)

		t.reboot(to1970())
		t.reboot(slowDay + time.Minute)
		t.elapse(11 * time.Second)
		require.Empty(t, t.records("keys"))
	})
}

func TestTimesToLiveAndDuplicateWindowsOfASlowClock(t *testing.T) {
	withSlowClock(t, func(t *clockTest, fallBehind, correct func()) {
		q := t.queue(QueueConfig{DuplicateWindow: time.Hour})
		require.NoError(t, q.Declare(t.ctx))
		fallBehind()
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("hour"), ID: "id", TTL: time.Hour}, &Message{Value: []byte("brief"), TTL: 5 * time.Second}))
		correct()

		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("duplicate"), ID: "id"}))
		t.elapse(15 * time.Second)
		require.Equal(t, []string{"hour/1"}, t.receive(q, 2*time.Second, nil))
	})
}

func TestWaitsOutlastASlowClock(t *testing.T) {
	withSlowClock(t, func(t *clockTest, fallBehind, correct func()) {
		var came lines
		receiver := t.start(QueueConfig{}, func(m *Message) error {
			if wait, err := time.ParseDuration(string(m.Key)); err == nil && m.Deliveries == 1 {
				return RetryAfter(wait, errors.New("not yet"))
			}
			_, _ = came.Write(m.Value)
			return nil
		})
		defer receiver.stop()
		q := t.queue(QueueConfig{})
		send := func(name string, wait time.Duration) {
			retried := &Message{Value: []byte(name + " retried"), Key: []byte(wait.String())}
			require.NoError(t, q.Send(t.ctx, retried, &Message{Value: []byte(name + " delayed"), Delay: wait}))
			t.elapse(2 * time.Second)
		}
		want := func(after time.Duration, names ...string) {
			t.Helper()
			t.elapse(after)
			require.ElementsMatch(t, names, came.take())
		}

		send("days", 3*slowDay)
		send("seconds", 6*time.Second)
		fallBehind()
		want(10*time.Second, "seconds retried", "seconds delayed")

		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("dated"), DeliverAt: time.Now().Add(2 * slowDay)}))
		send("meanwhile", 30*time.Second)
		correct()
		want(15 * time.Second)
		want(25*time.Second, "meanwhile retried", "meanwhile delayed")

		// The machine is switched off for days, and boots slow again. The stored dates still hold.
		t.reboot(to1970())
		want(5 * time.Second)
		t.reboot(3*slowDay - time.Hour)
		want(5*time.Second, "dated")
		t.clocks[1].Set(3 * slowDay)
		want(5*time.Second, "days retried", "days delayed")
	})
}

func TestOffsetsOfASlowClockKeepTheirAge(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		t.fill("orders", nil, 1)
		t.reboot(to1970())
		t.commit("group", "orders")
		t.clocks[1].Set(0)
		t.elapse(11 * time.Minute)
		require.Equal(t, 1, t.committed("group"))

		t.clocks[1].Set(7 * slowDay)
		t.elapse(11 * time.Minute)
		require.Zero(t, t.committed("group"))
	})
}

// Broker 1 leads everything with its slow clock, and dies before the tie is broken.
func TestWaitsOfATiedVoteSurviveTheNextLeader(t *testing.T) {
	clocks := processes(3)
	clocks[1].Set(-9 * slowDay)
	withClocks(t, clocks, func(t *clockTest) {
		var came lines
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1, 2, 3}}}))
		receiver := t.start(QueueConfig{}, func(m *Message) error {
			if string(m.Value) == "retried" && m.Deliveries == 1 {
				return RetryAfter(30*time.Second, errors.New("not yet"))
			}
			_, _ = came.Write(m.Value)
			return nil
		})
		defer receiver.stop()
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("first"), Delay: time.Second}))
		t.elapse(2 * time.Second)

		require.NoError(t, t.cluster.Kill(3))
		t.elapse(2 * time.Second)
		t.reboot(-9 * slowDay) // it forgets the third vote
		t.elapse(3 * time.Second)
		require.NoError(t, t.cluster.Kill(2))
		t.elapse(2 * time.Second)
		require.NoError(t, t.cluster.Restart(t.ctx, 2))
		t.elapse(3 * time.Second)
		require.EqualValues(t, 1, t.cluster.Leader("orders", 0))
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("retried")}, &Message{Value: []byte("delayed"), Delay: 30 * time.Second}))
		t.elapse(3 * time.Second)

		require.NoError(t, t.cluster.Kill(1))
		require.NoError(t, t.cluster.Restart(t.ctx, 3))
		t.elapse(20 * time.Second)
		require.Equal(t, []string{"first"}, came.take())
		t.elapse(20 * time.Second)
		require.ElementsMatch(t, []string{"retried", "delayed"}, came.take())
	})
}

// A machine without a battery boots with a date from shortly before it was switched off.
func TestSlowClockPassesItsSavedDateBeforeTheCorrection(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		t.reboot(-20 * time.Second)
		t.fill("meanwhile", nil, 1)
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("delayed"), Delay: slowDay}))
		t.elapse(30 * time.Second)
		require.Positive(t, t.log.Count("no longer suspected"))

		t.clocks[1].Set(30 * slowDay)
		t.elapse(11 * time.Minute)
		require.Zero(t, t.logStart("meanwhile"))
		require.Empty(t, t.receive(q, 2*time.Second, nil))

		t.clocks[1].Set(37 * slowDay)
		t.elapse(11 * time.Minute)
		require.EqualValues(t, 1, t.logStart("meanwhile"))
		require.Equal(t, []string{"delayed/1"}, t.receive(q, 2*time.Second, nil))
	})
}

// The slow broker is left alone, which ends the tie without a correction.
func TestRecordsOfATiedVoteSurviveTheSoundBroker(t *testing.T) {
	clocks := processes(2)
	clocks[1].Set(-9 * slowDay)
	withClocks(t, clocks, func(t *clockTest) {
		t.elapse(5 * time.Second)
		t.writeOld("meanwhile", 1)
		require.NoError(t, t.cluster.Kill(2))
		t.elapse(11 * time.Minute) // its vote runs out

		t.clocks[1].Set(0)
		t.elapse(11 * time.Minute)
		require.Zero(t, t.logStart("meanwhile"))

		t.clocks[1].Set(7 * slowDay)
		t.elapse(11 * time.Minute)
		require.EqualValues(t, 1, t.logStart("meanwhile"))
	})
}
