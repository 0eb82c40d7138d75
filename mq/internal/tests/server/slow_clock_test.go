//go:build integration

package server_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

const slowDay = 24 * time.Hour

// to1970 returns the error of a clock that has just been reset.
func to1970() time.Duration { return time.Until(time.Unix(60, 0)) }

// reboot kills broker 1, and starts it with a clock that is wrong by so much.
func reboot(t *harness.ClockTest, wrong time.Duration) {
	t.Elapse(100 * time.Millisecond)
	require.NoError(t, t.Cluster.Kill(1))
	t.Clocks[1].Set(wrong)
	require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
}

// withSlowClock runs fn for each way in which a lone broker's clock can fall behind and be corrected.
func withSlowClock(t *testing.T, fn func(t *harness.ClockTest, fallBehind, correct func())) {
	step := func(t *harness.ClockTest, wrong time.Duration) {
		t.Clocks[1].Set(wrong)
		t.Elapse(3 * time.Second)
	}
	boot := func(t *harness.ClockTest) { reboot(t, to1970()) }
	for name, c := range map[string]struct{ fallBehind, correct func(*harness.ClockTest) }{
		"corrected":              {boot, func(t *harness.ClockTest) { step(t, 0) }},
		"corrected at a restart": {boot, func(t *harness.ClockTest) { reboot(t, 0) }},
		"restarted before":       {boot, func(t *harness.ClockTest) { boot(t); t.Elapse(time.Second); step(t, 0) }},
		"restarted afterwards":   {boot, func(t *harness.ClockTest) { step(t, 0); reboot(t, 0) }},
		"corrected in two steps": {boot, func(t *harness.ClockTest) { step(t, -100*slowDay); step(t, 0) }},
		"set back while running": {func(t *harness.ClockTest) { step(t, -9*slowDay) }, func(t *harness.ClockTest) { reboot(t, 0) }},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
				fn(t, func() { c.fallBehind(t) }, func() { c.correct(t) })
			})
		})
	}
}

// writeOld creates a topic, and writes a record whose timestamp is older than the retention.
func writeOld(t *harness.ClockTest, topic string, brokers ...int32) {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic, Assignment: [][]int32{brokers}}))
	t.Write(&mq.Record{Topic: topic, Timestamp: time.Now().Add(-50 * slowDay)})
}

func TestRecordsOfASlowClockAgeFromTheCorrection(t *testing.T) {
	withSlowClock(t, func(t *harness.ClockTest, fallBehind, correct func()) {
		t.Fill("before", nil, 1)
		fallBehind()
		writeOld(t, "meanwhile", 1)
		require.Positive(t, t.Logs.Count("the clock is behind a time"))
		correct()
		writeOld(t, "after", 1)

		reboot(t, 6*slowDay)
		t.Elapse(3 * time.Second)
		require.Zero(t, t.LogStart("before"))
		require.Zero(t, t.LogStart("meanwhile"))
		require.EqualValues(t, 1, t.LogStart("after"), "under a sound clock the timestamp counts")

		reboot(t, to1970()) // a later correction does not concern these records
		reboot(t, 7*slowDay+time.Minute)
		t.Elapse(3 * time.Second)
		require.EqualValues(t, 1, t.LogStart("meanwhile"))
	})
}

// The clock was ahead and is right now, so no correction will come.
func TestRetentionGoesOnBehindAWrongSavedDate(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		reboot(t, 1000*slowDay)
		reboot(t, 0)
		t.Fill("brief", briefly, 1)
		t.Elapse(4 * time.Second)
		require.EqualValues(t, 1, t.LogStart("brief"))
	})
}

// Broker 2 follows during the tie. Broker 3 copies the record only afterwards.
func TestRecordsOfATiedVoteSurviveLaterLeaders(t *testing.T) {
	clocks := harness.Processes(3)
	clocks[1].Set(-9 * slowDay)
	harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
		for topic, brokers := range map[string][]int32{"second": {1, 2, 3}, "third": {1, 3, 2}} {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic, Assignment: [][]int32{brokers}}))
		}
		require.NoError(t, t.Cluster.Kill(3))
		t.Elapse(11 * time.Minute) // its vote runs out
		old := time.Now().Add(-50 * slowDay)
		t.Write(&mq.Record{Topic: "second", Timestamp: old}, &mq.Record{Topic: "third", Timestamp: old})
		require.Positive(t, t.Logs.Count("the vote of the clocks is tied"))

		require.NoError(t, t.Cluster.Restart(t.Ctx, 3))
		t.Elapse(5 * time.Second)
		require.NoError(t, t.Cluster.Kill(1))
		t.Elapse(5 * time.Second)
		require.Equal(t, []int32{2, 3}, []int32{t.Cluster.Leader("second", 0), t.Cluster.Leader("third", 0)})
		require.Zero(t, t.LogStart("second"))
		require.Zero(t, t.LogStart("third"))
	})
}

func TestTombstonesOfASlowClockStay(t *testing.T) {
	withSlowClock(t, func(t *harness.ClockTest, fallBehind, correct func()) {
		configs := map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"}
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "keys", Configs: configs}))
		fallBehind()
		t.Write(&mq.Record{Topic: "keys", Key: []byte("a"), Value: []byte("1")}, &mq.Record{Topic: "keys", Key: []byte("a")})
		t.Elapse(11 * time.Second)
		require.Len(t, t.Records("keys"), 1)
		correct()

		reboot(t, time.Hour)
		t.Elapse(11 * time.Second)
		require.Len(t, t.Records("keys"), 1)

		reboot(t, to1970())
		reboot(t, slowDay+time.Minute)
		t.Elapse(11 * time.Second)
		require.Empty(t, t.Records("keys"))
	})
}

func TestTimesToLiveAndDuplicateWindowsOfASlowClock(t *testing.T) {
	withSlowClock(t, func(t *harness.ClockTest, fallBehind, correct func()) {
		q := t.Queue(mq.QueueConfig{DuplicateWindow: time.Hour})
		require.NoError(t, q.Declare(t.Ctx))
		fallBehind()
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("hour"), ID: "id", TTL: time.Hour}, &mq.Message{Value: []byte("brief"), TTL: 5 * time.Second}))
		correct()

		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("duplicate"), ID: "id"}))
		t.Elapse(15 * time.Second)
		require.Equal(t, []string{"hour/1"}, t.Receive(q, 2*time.Second, nil))
	})
}

func TestWaitsOutlastASlowClock(t *testing.T) {
	withSlowClock(t, func(t *harness.ClockTest, fallBehind, correct func()) {
		var came harness.Lines
		receiver := t.Start(mq.QueueConfig{}, func(m *mq.Message) error {
			if wait, err := time.ParseDuration(string(m.Key)); err == nil && m.Deliveries == 1 {
				return mq.RetryAfter(wait, errors.New("not yet"))
			}
			_, _ = came.Write(m.Value)
			return nil
		})
		defer receiver.Stop()
		q := t.Queue(mq.QueueConfig{})
		send := func(name string, wait time.Duration) {
			retried := &mq.Message{Value: []byte(name + " retried"), Key: []byte(wait.String())}
			require.NoError(t, q.Send(t.Ctx, retried, &mq.Message{Value: []byte(name + " delayed"), Delay: wait}))
			t.Elapse(2 * time.Second)
		}
		want := func(after time.Duration, names ...string) {
			t.Helper()
			t.Elapse(after)
			require.ElementsMatch(t, names, came.Take())
		}

		send("days", 3*slowDay)
		send("seconds", 6*time.Second)
		fallBehind()
		want(10*time.Second, "seconds retried", "seconds delayed")

		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("dated"), DeliverAt: time.Now().Add(2 * slowDay)}))
		send("meanwhile", 30*time.Second)
		correct()
		want(15 * time.Second)
		want(25*time.Second, "meanwhile retried", "meanwhile delayed")

		// The machine is switched off for days, and boots slow again. The stored dates still hold.
		reboot(t, to1970())
		want(5 * time.Second)
		reboot(t, 3*slowDay-time.Hour)
		want(5*time.Second, "dated")
		t.Clocks[1].Set(3 * slowDay)
		want(5*time.Second, "days retried", "days delayed")
	})
}

func TestOffsetsOfASlowClockKeepTheirAge(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		t.Fill("orders", nil, 1)
		reboot(t, to1970())
		commit(t, "group", "orders")
		t.Clocks[1].Set(0)
		t.Elapse(11 * time.Minute)
		require.Equal(t, 1, committed(t, "group"))

		t.Clocks[1].Set(7 * slowDay)
		t.Elapse(11 * time.Minute)
		require.Zero(t, committed(t, "group"))
	})
}

// Broker 1 leads everything with its slow clock, and dies before the tie is broken.
func TestWaitsOfATiedVoteSurviveTheNextLeader(t *testing.T) {
	clocks := harness.Processes(3)
	clocks[1].Set(-9 * slowDay)
	harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
		var came harness.Lines
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1, 2, 3}}}))
		receiver := t.Start(mq.QueueConfig{}, func(m *mq.Message) error {
			if string(m.Value) == "retried" && m.Deliveries == 1 {
				return mq.RetryAfter(30*time.Second, errors.New("not yet"))
			}
			_, _ = came.Write(m.Value)
			return nil
		})
		defer receiver.Stop()
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("first"), Delay: time.Second}))
		t.Elapse(2 * time.Second)

		require.NoError(t, t.Cluster.Kill(3))
		t.Elapse(2 * time.Second)
		reboot(t, -9*slowDay) // it forgets the third vote
		t.Elapse(3 * time.Second)
		require.NoError(t, t.Cluster.Kill(2))
		t.Elapse(2 * time.Second)
		require.NoError(t, t.Cluster.Restart(t.Ctx, 2))
		t.Elapse(3 * time.Second)
		require.EqualValues(t, 1, t.Cluster.Leader("orders", 0))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("retried")}, &mq.Message{Value: []byte("delayed"), Delay: 30 * time.Second}))
		t.Elapse(3 * time.Second)

		require.NoError(t, t.Cluster.Kill(1))
		require.NoError(t, t.Cluster.Restart(t.Ctx, 3))
		t.Elapse(20 * time.Second)
		require.Equal(t, []string{"first"}, came.Take())
		t.Elapse(20 * time.Second)
		require.ElementsMatch(t, []string{"retried", "delayed"}, came.Take())
	})
}

// A machine without a battery boots with a date from shortly before it was switched off.
func TestSlowClockPassesItsSavedDateBeforeTheCorrection(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		reboot(t, -20*time.Second)
		t.Fill("meanwhile", nil, 1)
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("delayed"), Delay: slowDay}))
		t.Elapse(30 * time.Second)
		require.Positive(t, t.Logs.Count("no longer suspected"))

		t.Clocks[1].Set(30 * slowDay)
		t.Elapse(11 * time.Minute)
		require.Zero(t, t.LogStart("meanwhile"))
		require.Empty(t, t.Receive(q, 2*time.Second, nil))

		t.Clocks[1].Set(37 * slowDay)
		t.Elapse(11 * time.Minute)
		require.EqualValues(t, 1, t.LogStart("meanwhile"))
		require.Equal(t, []string{"delayed/1"}, t.Receive(q, 2*time.Second, nil))
	})
}

// The slow broker is left alone, which ends the tie without a correction.
func TestRecordsOfATiedVoteSurviveTheSoundBroker(t *testing.T) {
	clocks := harness.Processes(2)
	clocks[1].Set(-9 * slowDay)
	harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
		t.Elapse(5 * time.Second)
		writeOld(t, "meanwhile", 1)
		require.NoError(t, t.Cluster.Kill(2))
		t.Elapse(11 * time.Minute) // its vote runs out

		t.Clocks[1].Set(0)
		t.Elapse(11 * time.Minute)
		require.Zero(t, t.LogStart("meanwhile"))

		t.Clocks[1].Set(7 * slowDay)
		t.Elapse(11 * time.Minute)
		require.EqualValues(t, 1, t.LogStart("meanwhile"))
	})
}

func TestTroubleWithTheSavedDatesIsLogged(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		session := harness.Must(t.Cluster.Ensemble().Connect(t.Ctx))
		defer session.Close()
		require.NoError(t, session.EnsurePath(t.Ctx, zklayout.ClocksPath))
		harness.Must(session.Set(t.Ctx, zklayout.ClocksPath, []byte("damaged"), zk.AnyVersion))
		t.Elapse(3 * time.Second)
		require.Positive(t, t.Logs.Count("the saved dates of the brokers' clocks are ignored"))

		harness.Must(session.SetACL(t.Ctx, zklayout.ClocksPath, zk.AnyVersion, zk.WorldACL(zk.PermRead)))
		reboot(t, to1970())
		require.Regexp(t, "cannot save that its clock may be slow.*cure=", t.Logs.String())
	})
}
