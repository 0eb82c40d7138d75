package periodic

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func jobs(t *testing.T, client *mq.Client) *mq.Queue {
	q, err := client.NewQueue(mq.QueueConfig{Name: "reports", Topic: "jobs"})
	require.NoError(t, err)
	return q
}

// start runs a schedule on a client of its own. kill closes the client under it, so a transaction stays open.
func start(t *testing.T, c *mqtest.Cluster, cfg Config) (kill func()) {
	client, done := c.Connect(), make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	q := jobs(t, client)
	cfg.Name, cfg.Logger = "report", slog.New(slog.DiscardHandler)
	go func() { done <- Run(ctx, client, q, cfg) }()
	return func() {
		require.NoError(t, client.Close())
		cancel()
		if err := <-done; err != nil {
			require.ErrorIs(t, err, mq.ErrClosed)
		}
	}
}

// sent returns the ticks of the topic's messages, and how late each was sent.
func sent(t *testing.T, c *mqtest.Cluster, isolation mq.Isolation) (ticks []time.Time, late []time.Duration) {
	consumer, err := c.Connect().NewConsumer(mq.ConsumerConfig{Topics: []string{"jobs"}, Isolation: isolation})
	require.NoError(t, err)
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for r, err := range consumer.Records(ctx) {
		require.NoError(t, err)
		tick, ok := Tick(&mq.Message{Headers: r.Headers})
		require.True(t, ok)
		ticks, late = append(ticks, tick), append(late, r.Timestamp.Sub(tick))
	}
	return ticks, late
}

func TestEachTickOnceUnderKills(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0", "0") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { underKills(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func underKills(t *testing.T, rng *rand.Rand) {
	c, cfg := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1}), Config{Every: time.Second, Missed: SendAll}
	for id := range int32(3) { // so that a kill can fall into a transaction
		c.Network.Delay(mqtest.Host(id+1), mqtest.Host((id+1)%3+1), 5*time.Millisecond)
	}
	kills := []func(){start(t, c, cfg), start(t, c, cfg), start(t, c, cfg)}
	for round := range 12 {
		testwait.Sleep(time.Until(time.Now().Truncate(time.Second).Add(2*time.Second + time.Duration(rng.IntN(80))*time.Millisecond)))
		victim := rng.IntN(3)
		if round == 5 { // as if all ran in one process
			for i := range kills {
				c.Kill(int32(i + 1))
			}
			for i := range kills {
				kills[i]()
				c.Restart(int32(i + 1))
			}
			kills = []func(){start(t, c, cfg), start(t, c, cfg), start(t, c, cfg)}
		} else if round%4 == 3 {
			c.Kill(int32(victim + 1))
			testwait.Sleep(2 * time.Second)
			c.Restart(int32(victim + 1))
		} else {
			kills[victim]()
			kills[victim] = start(t, c, cfg)
		}
	}
	testwait.Sleep(15*time.Second + time.Until(time.Now().Truncate(time.Second).Add(900*time.Millisecond)))
	end := time.Now().Truncate(time.Second)
	for _, kill := range kills {
		kill()
	}
	ticks, _ := sent(t, c, mq.ReadCommitted)
	require.Greater(t, len(ticks), 30)
	for i, tick := range ticks {
		require.Equal(t, time.Duration(len(ticks)-1-i)*time.Second, end.Sub(tick), "message %d", i)
	}
}

func TestTicksThatHavePiledUpCoalesce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		kill := start(t, c, Config{Every: time.Minute, Message: mq.Message{Key: []byte("report"), Coalesce: true}})
		testwait.Sleep(10*time.Minute + 30*time.Second)
		kill()
		ticks, _ := sent(t, c, mq.ReadCommitted)
		require.Len(t, ticks, 10)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var handled []time.Time
		require.NoError(t, jobs(t, c.Connect()).Receive(ctx, func(_ context.Context, m *mq.Message) error {
			tick, _ := Tick(m)
			handled = append(handled, tick)
			return nil
		}))
		require.Equal(t, ticks[:1], handled)
	})
}

func TestOneProcessSendsOnTimeAndAnotherTakesOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cfg := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), Config{Cron: "*/10 * * * * *"}
		testwait.Sleep(time.Until(time.Now().Truncate(10 * time.Second).Add(11 * time.Second)))
		killFirst := start(t, c, cfg)
		testwait.Sleep(time.Second)
		killSecond := start(t, c, cfg)
		testwait.Sleep(23 * time.Second)
		killSecond()
		testwait.Sleep(20 * time.Second)
		killFirst()
		_, late := sent(t, c, mq.ReadUncommitted)
		require.Len(t, late, 4, "no trial and no aborted copy is written")
		for i, d := range late {
			require.Equal(t, i == 2, d >= standbyDelay, "tick %d is %v late", i, d)
		}
	})
}

func TestRestartAfterAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		after Config
		want  []time.Duration // before the restart
	}{
		"the latest":       {Config{Every: time.Hour}, []time.Duration{0}},
		"all":              {Config{Every: time.Hour, Missed: SendAll}, []time.Duration{2 * time.Hour, time.Hour, 0}},
		"none":             {Config{Every: time.Hour, Missed: Skip}, nil},
		"another schedule": {Config{Every: 40 * time.Minute, Missed: SendAll}, []time.Duration{2 * time.Hour, 80 * time.Minute, 40 * time.Minute, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
				testwait.Sleep(2 * time.Minute)
				hour, s := time.Now().Truncate(time.Hour), store{cluster.Connect(), topicPrefix + "report"}
				stored, _, err := s.read(t.Context())
				require.NoError(t, err)
				require.Nil(t, stored)
				p, err := s.client.NewProducer(mq.ProducerConfig{TransactionalID: s.topic})
				require.NoError(t, err)
				require.NoError(t, p.Transact(t.Context(), func(tx *mq.Transaction) error {
					return tx.Send(s.record(&state{Through: hour.Add(-3 * time.Hour), Schedule: "every 1h0m0s"}))
				}))
				for range 2 {
					kill := start(t, cluster, c.after)
					testwait.Sleep(3 * time.Second)
					kill()
				}
				var got []time.Duration
				ticks, _ := sent(t, cluster, mq.ReadCommitted)
				for _, tick := range ticks {
					got = append(got, hour.Sub(tick))
				}
				require.Equal(t, c.want, got)
			})
		})
	}
}

// A copy of the cluster has the states without their markers.
func TestLastStateOfACopyIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := store{mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect(), topicPrefix + "report"}
		require.NoError(t, s.ensureTopic(t.Context()))
		p, err := s.client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		for _, text := range []string{"first", "second", "third"} {
			require.NoError(t, p.SendSync(t.Context(), s.record(&state{Through: time.Now(), Schedule: text})))
			stored, _, err := s.read(t.Context())
			require.NoError(t, err)
			require.Equal(t, text, stored.Schedule)
		}
	})
}

func TestChangedScheduleCanMissItsFirstTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		tick := time.Now().Add(time.Minute).Truncate(2 * time.Minute).Add(2 * time.Minute)
		run := func(every time.Duration) {
			defer start(t, c, Config{Every: every})()
			testwait.Sleep(3 * time.Second)
		}
		testwait.Sleep(time.Until(tick) - time.Minute)
		run(1000 * time.Hour)
		run(2 * time.Minute)
		testwait.Sleep(time.Until(tick) + 40*time.Second)
		run(2 * time.Minute)
		ticks, _ := sent(t, c, mq.ReadCommitted)
		require.Equal(t, []time.Time{tick.UTC()}, ticks)
	})
}

// The service is down from 00:09 to 00:11.
func TestChangedScheduleCatchesUpFromTheFormerOnesNextTick(t *testing.T) {
	for name, c := range map[string]struct {
		former, changed Config
		ticks           int
	}{
		"both have the tick":           {Config{Cron: "10 0 * * *"}, Config{Cron: "10 0 * * SAT"}, 1},
		"the former is an interval":    {Config{Every: 10 * time.Minute}, Config{Cron: "10 0 * * *"}, 1},
		"the former has another zone":  {Config{Cron: "10 1 * * *", Location: time.FixedZone("CET", 3600)}, Config{Cron: "10 0 * * *"}, 1},
		"the time is new":              {Config{Cron: "30 0 * * *"}, Config{Cron: "10 0 * * *"}, 0},
		"the new time has just passed": {Config{Cron: "30 0 * * *"}, Config{Cron: "50 10 0 * * *"}, 0},
		"the new time is earlier":      {Config{Cron: "10 0 * * *"}, Config{Cron: "30 9 0 * * *"}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			midnight := time.Now()
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
			for i, cfg := range []Config{c.former, c.changed} {
				testwait.Sleep(time.Until(midnight.Add(time.Duration(9+2*i) * time.Minute)))
				kill := start(t, cluster, cfg)
				testwait.Sleep(3 * time.Second)
				kill()
			}
			ticks, _ := sent(t, cluster, mq.ReadCommitted)
			require.Len(t, ticks, c.ticks, name)
		})
	}
}

func TestReplicaThatStartsJustAfterATickOfAChangedScheduleLosesNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		midnight := time.Now()
		waitUntil := func(d time.Duration) { testwait.Sleep(time.Until(midnight.Add(d))) }
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		former, changed := Config{Cron: "0 1 0 * * *"}, Config{Cron: "30 1 0 * * *"}
		killFormer := start(t, c, former)
		waitUntil(30 * time.Second)
		defer start(t, c, changed)()
		waitUntil(80 * time.Second)
		killFormer()

		waitUntil(90500 * time.Millisecond) // the other replica still stands by
		defer start(t, c, changed)()
		waitUntil(3 * time.Minute)
		ticks, _ := sent(t, c, mq.ReadCommitted)
		require.Len(t, ticks, 2)
	})
}

func TestStateIsCheckedBeforeTheCommit(t *testing.T) {
	now := time.Now()
	require.NoError(t, checkWritten(&mq.Record{Offset: 8, Timestamp: now}, 7, now.Add(time.Second)))
	require.ErrorContains(t, checkWritten(&mq.Record{Offset: 9, Timestamp: now}, 7, now), "no longer leads")
	require.ErrorContains(t, checkWritten(&mq.Record{Offset: 7, Timestamp: now}, 7, now.Add(time.Hour)), "1h0m0s ahead")
}

func TestInvalidConfigFailsAtTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
		q := jobs(t, client)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		for want, cfg := range map[string]Config{
			"Every or Cron":        {Name: "a"},
			"not both":             {Name: "a", Every: time.Hour, Cron: "@daily"},
			"Config.Every is -1s":  {Name: "a", Every: -time.Second},
			"Location is for Cron": {Name: "a", Every: time.Hour, Location: time.UTC},
			`Cron "61 * * * *"`:    {Name: "a", Cron: "61 * * * *"},
			"lacks a value":        {Name: "a", Cron: ", * * * * *"},
			"never occurs":         {Name: "a", Cron: "0 0 30 2 *"},
			"in Config.Every":      {Name: "a", Cron: "@every 1h"},
			"in Config.Location":   {Name: "a", Cron: "CRON_TZ=UTC 0 0 * * *"},
			"Config.Name":          {Name: "a b", Cron: "@yearly"},
			"Config.Missed":        {Name: "a", Cron: "@yearly", Missed: 3},
			"DeliverAt":            {Name: "a", Cron: "@yearly", Message: mq.Message{DeliverAt: time.Now()}},
			"SendAll sends":        {Name: "a", Cron: "@yearly", Missed: SendAll, Message: mq.Message{Key: []byte("k"), Coalesce: true}},
			"needs a Key":          {Name: "a", Cron: "@yearly", Message: mq.Message{Coalesce: true}},
			"Message.Priority":     {Name: "a", Cron: "@yearly", Message: mq.Message{Priority: 1}},
			"1000000 at most":      {Name: "a", Cron: "@yearly", Message: mq.Message{Value: make([]byte, 1<<20)}},
		} {
			require.ErrorContains(t, Run(ctx, client, q, cfg), want)
		}
	})
}

func TestScheduleThatBeganIn1970MissesNoDecades(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		cfg := Config{Every: 365 * 24 * time.Hour, Missed: SendAll}
		s, err := newSchedule(&cfg)
		require.NoError(t, err)
		stored := store{c.Connect(), topicPrefix + "report"}
		require.NoError(t, stored.ensureTopic(t.Context()))
		require.NoError(t, jobs(t, stored.client).Declare(t.Context()))
		producer, err := stored.client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		defer producer.Close()
		require.NoError(t, producer.SendSync(t.Context(), stored.record(&state{Through: time.Unix(8, 0), Schedule: s.text})))

		defer start(t, c, cfg)()
		testwait.Sleep(5 * time.Second)
		ticks, _ := sent(t, c, mq.ReadCommitted)
		require.Empty(t, ticks)
	})
}
