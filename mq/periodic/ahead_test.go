package periodic

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestScheduleWhoseLastTickLiesAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), new(testlog.Buffer)
		s, cfg := store{c.Connect(), topicPrefix + "report"}, Config{Every: 10 * time.Second}
		runFor(t, s.client, "jobs", cfg, time.Second, log)
		stored, _, err := s.read(t.Context())
		require.NoError(t, err)
		stored.Through = stored.Through.Add(48 * time.Hour)
		p, err := s.client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(t.Context(), s.record(stored)))

		reset := time.Now().Add(70 * time.Second)
		time.AfterFunc(time.Until(reset), func() { assert.NoError(t, c.Connect().DeleteTopics(t.Context(), s.topic)) })
		runFor(t, s.client, "jobs", cfg, 140*time.Second, log)
		require.Equal(t, 1, log.Count(`until=2000-01-03T00:00:10.000Z cure="to reset it, delete the topic periodic.report"`), log.String())
		ticks, _ := sent(t, c, mq.ReadCommitted)
		require.NotEmpty(t, ticks)
		require.WithinRange(t, ticks[0], reset, reset.Add(time.Minute))
	})
}

// One process has sent the day's first tick, or is about to, when one with other rules for the zone takes over.
func TestOtherRulesForTheZoneNeitherRepeatNorSkipATick(t *testing.T) {
	for _, test := range []struct {
		cron          string
		before, after int // the hours by which the zone is ahead
		want          []int
	}{
		{"0 1 * * *", 1, 0, []int{0}},
		{"0 1,2 * * *", 1, 0, []int{0, 2}},
		{"0 1 * * *", 0, 1, []int{0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			testwait.Sleep(24*time.Hour - time.Minute)
			c, log := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), new(testlog.Buffer)
			run := func(hours int, d time.Duration) {
				runFor(t, c.Connect(), "jobs", Config{Cron: test.cron, Location: time.FixedZone("Africa/Casablanca", hours*3600)}, d, log)
			}
			run(test.before, 2*time.Minute)
			run(test.after, 2*time.Hour)

			var hours []int
			ticks, _ := sent(t, c, mq.ReadCommitted)
			for _, tick := range ticks {
				hours = append(hours, tick.Hour())
			}
			require.Equal(t, test.want, hours, test)
			require.Zero(t, log.Count("ahead of the clock"), log.String())
		})
	}
}

// A process takes over a minute after a tick. The offsets are in hours.
func TestOtherOffsetShiftsNeitherADenseScheduleNorAnotherZone(t *testing.T) {
	for _, test := range []struct {
		cron          string
		before, after int
		through       time.Duration // since midnight in UTC
	}{
		{"*/5 8-18 * * *", 0, 1, 10 * time.Hour},
		{"*/5 8-18 * * *", 1, 0, 10 * time.Hour},
		{"*/5 8-18 * * *", 0, 1, 10*time.Hour + 2*time.Minute}, // the schedule has only begun
		{"*/30 8-18 * * *", 0, 1, 18 * time.Hour},              // the day's ticks are over here
		{"0 8-18 * * *", 0, 1, 10 * time.Hour},
		{"0 8-18 * * *", 1, 0, 10 * time.Hour},
		{"0 9 * * *", 8, -8, time.Hour},
		{"0 9 * * *", -8, 8, 17 * time.Hour},
	} {
		s, err := newSchedule(&Config{Cron: test.cron, Location: time.FixedZone("Local", test.after*3600)})
		require.NoError(t, err)
		through := time.Now().Truncate(24 * time.Hour).Add(test.through)
		stored := &state{Through: through, Schedule: s.text, Offset: new(time.Duration(test.before) * time.Hour)}
		require.Equal(t, through, (&runner{schedule: s}).resumeAfter(stored), test)
	}
}
