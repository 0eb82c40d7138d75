//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/mq/results"
)

// A bubble's clock starts at a midnight, so the ticks of a schedule that repeats every minute are numbered from there.
var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// minutely returns the schedule "s".
func minutely(value string) *mq.Message {
	return &mq.Message{ID: "s", Value: []byte(value), Repeat: &mq.Schedule{Every: time.Minute}}
}

func minute(n int) time.Time { return bubbleStart.Add(time.Duration(n) * time.Minute) }

// passTick sleeps until ten seconds after a tick.
func passTick(n int) { testwait.Sleep(time.Until(minute(n).Add(10 * time.Second))) }

// withSchedules runs a test on file:, from ten seconds after tick 0.
func withSchedules(t *testing.T, cfg mq.QueueConfig, test func(*timerService)) {
	address := "file:" + t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		s := &timerService{T: t, address: address, cfg: cfg, began: bubbleStart}
		s.open()
		passTick(0)
		test(s)
	})
}

func (s *timerService) info() mq.QueueInfo { return harness.Must(s.q.Info(s.Context())) }

// runsOf returns what a timerService notes for the punctual ticks from first to last.
func runsOf(value string, first, last int) (runs []string) {
	for n := first; n <= last; n++ {
		runs = append(runs, fmt.Sprintf("%s@%d", value, n*60))
	}
	return runs
}

// ticksIn returns the minutes of the ticks among some records.
func ticksIn(records []*mq.Record) (minutes []int) {
	for _, r := range records {
		millis := harness.Must(strconv.ParseInt(harness.HeaderText(r, share.HeaderTick), 10, 64))
		minutes = append(minutes, int(time.UnixMilli(millis).Sub(bubbleStart)/time.Minute))
	}
	return minutes
}

func minutes(first, last int) (all []int) {
	for n := first; n <= last; n++ {
		all = append(all, n)
	}
	return all
}

func messagesOf(t testing.TB, list iter.Seq2[*mq.ListedMessage, error]) (all []*mq.ListedMessage) {
	for m, err := range list {
		require.NoError(t, err)
		all = append(all, m)
	}
	return all
}

func TestScheduleIsListedAndItsTicksArePlainJobs(t *testing.T) {
	cfg := mq.JobQueue("reports")
	cfg.Priorities = 2
	withSchedules(t, cfg, func(s *timerService) {
		nightly := &mq.Schedule{Cron: "30 2 * * *", Zone: "Europe/Berlin"}
		headers := []mq.Header{{Key: "tenant", Value: []byte("17")}}
		s.send(&mq.Message{ID: "t17/report", Key: []byte("t17"), Subject: "report", Headers: headers, Priority: 1, TTL: time.Hour, Repeat: nightly})
		var refs []string
		requireListed := func(next time.Time) {
			found := messagesOf(s, s.q.Find(s.Context(), "t17/report"))
			require.Equal(s, found, messagesOf(s, s.q.Delayed(s.Context())))
			require.Len(s, found, 1)
			require.Equal(s, nightly, found[0].Repeat)
			require.Equal(s, next, found[0].DeliverAt.UTC())
			refs = append(refs, found[0].Ref)

			all := harness.Must(s.client.DelayedMessages(s.Context(), func(string) bool { return true }))
			require.Len(s, all, 1)
			require.Equal(s, nightly, all[0].Repeat)
			require.Equal(s, next, all[0].Due.UTC())
		}
		requireListed(minute(90))
		require.EqualValues(s, 1, s.info().Schedules)
		require.Zero(s, s.info().Unfinished())

		got := make(chan *mq.Message, 2)
		s.receive(func(_ context.Context, m *mq.Message) error {
			got <- m
			return nil
		})
		passTick(90)
		require.Len(s, got, 1)
		m := <-got
		want := mq.Message{ID: "t17/report", Key: []byte("t17"), Subject: "report", Headers: headers, Priority: 1, TTL: time.Hour, Tick: minute(90)}
		require.Equal(s, want, mq.Message{
			ID: m.ID, Key: m.Key, Subject: m.Subject, Headers: m.Headers, Priority: m.Priority, TTL: m.TTL, Tick: m.Tick.UTC(),
			Replace: m.Replace, Repeat: m.Repeat,
		})
		requireListed(minute(90 + 24*60))

		require.Equal(s, 1, harness.Must(s.q.CancelDelayed(s.Context(), refs[0])), "the Ref outlasts a tick")
		require.Zero(s, s.info().Schedules)
	})
}

func TestPurgeSparesAScheduleAndCancelEndsItForAllReaders(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		audit := harness.Must(s.client.NewQueue(mq.EventQueue("audit", "reports")))
		var audited atomic.Int64
		s.receive(acceptJob)
		s.client.Go(func(ctx context.Context) error {
			return audit.Receive(ctx, func(context.Context, *mq.Message) error {
				audited.Add(1)
				return nil
			})
		})
		testwait.Sleep(5 * time.Second)
		require.NoError(s, s.q.Pause(s.Context()))
		s.send(minutely("v1"))

		passTick(30)
		require.EqualValues(s, 30, harness.Must(s.q.Purge(s.Context())))
		require.EqualValues(s, 1, s.info().Schedules)
		passTick(35)
		require.Equal(s, 6, harness.Must(s.q.Cancel(s.Context(), "s")))
		require.NoError(s, s.q.Resume(s.Context()))

		passTick(40)
		require.Empty(s, s.runs.Take())
		require.EqualValues(s, 35, audited.Load())
		require.Zero(s, harness.Must(audit.Info(s.Context())).Schedules)
	})
}

func TestScheduleIsEditedInTransactionsThatSpanATick(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.receive(acceptJob)
		s.send(minutely("v1"))
		editAcross := func(tick int, value string, outcome error) {
			testwait.Sleep(time.Until(minute(tick).Add(-3 * time.Second)))
			err := s.transact("editor", func(tx *mq.Transaction) error {
				require.NoError(s, s.q.SendIn(tx, minutely(value)))
				testwait.Sleep(6 * time.Second)
				return outcome
			})
			require.ErrorIs(s, err, outcome)
		}
		valuesOf := func(runs []string) (values []string) {
			for _, run := range runs {
				value, _, _ := strings.Cut(run, "@")
				values = append(values, value)
			}
			return values
		}

		editAcross(1, "aborted", errors.New("the edit is invalid"))
		passTick(2)
		require.Equal(s, []string{"v1", "v1"}, valuesOf(s.runs.Take()))
		s.send(minutely("v2"))
		passTick(5)
		require.Equal(s, runsOf("v2", 3, 5), s.runs.Take())
		require.EqualValues(s, 1, s.info().Schedules)

		editAcross(6, "v3", nil)
		passTick(7)
		require.Equal(s, []string{"v3", "v3"}, valuesOf(s.runs.Take()))
		require.EqualValues(s, 1, s.info().Schedules)
	})
}

// An open transaction holds the first version beyond its tick. Another sender then sends the third.
func TestScheduleIsEditedWhileATransactionHoldsItsTick(t *testing.T) {
	aborted := errors.New("the edit is invalid")
	for name, c := range map[string]struct {
		third   *mq.Message
		outcome error
		want    []string
	}{
		"commit":              {minutely("v3"), nil, []string{"v2", "v3", "v3"}},
		"abort":               {minutely("v3"), aborted, []string{"v1", "v3", "v3"}},
		"commit, after a job": {namedJob("s", "job", 0), nil, []string{"job", "v2"}},
		"abort, after a job":  {namedJob("s", "job", 0), aborted, []string{"job", "v1"}},
	} {
		for _, movesLeaders := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/", movesLeaders), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1})
					client := cluster.Connect()
					q := harness.Must(client.NewQueue(mq.JobQueue("reports")))
					editor := harness.Must(client.NewProducer(mq.ProducerConfig{TransactionalID: "editor"}))
					passTick(0)
					require.NoError(t, q.Send(t.Context(), minutely("v1")))

					testwait.Sleep(time.Until(minute(1).Add(-3 * time.Second)))
					require.ErrorIs(t, editor.Transact(t.Context(), func(tx *mq.Transaction) error {
						require.NoError(t, q.SendIn(tx, minutely("v2")))
						testwait.Sleep(5 * time.Second)
						require.NoError(t, q.Send(t.Context(), c.third))
						passTick(1)
						if movesLeaders {
							cluster.MoveAllLeaders()
						}
						testwait.Sleep(5 * time.Second)
						return c.outcome
					}), c.outcome)

					passTick(3)
					require.Equal(t, c.want, mqtest.Values(cluster.Records("reports")))
				})
			})
		}
	}
}

func TestScheduleThatIsSentAgainAtItsTicksRunsOnceForEach(t *testing.T) {
	for _, offset := range []time.Duration{-time.Millisecond, 0, time.Millisecond, 2 * time.Millisecond} {
		withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
			s.receive(acceptJob)
			s.send(minutely("v"))
			for n := 1; n <= 10; n++ {
				testwait.Sleep(time.Until(minute(n).Add(offset)))
				s.send(minutely("v"))
				require.EqualValues(s, 1, s.info().Schedules, offset)
			}
			passTick(10)
			require.Equal(s, runsOf("v", 1, 10), s.runs.Take(), offset)
			require.EqualValues(s, 1, s.info().Schedules)
		})
	}
}

func TestNewScheduleBeginsAfterThePresentMillisecond(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.receive(acceptJob)
		s.send(namedJob("other", "", time.Hour)) // creates the topics
		testwait.Sleep(time.Until(minute(1)))
		s.send(minutely("v"))
		passTick(2)
		require.Equal(s, runsOf("v", 2, 2), s.runs.Take())
	})
}

func delayReplication(cluster *mqtest.Cluster, latency time.Duration) {
	for _, link := range [][2]int32{{1, 2}, {1, 3}, {2, 3}} {
		cluster.Network.Delay(mqtest.Host(link[0]), mqtest.Host(link[1]), latency)
	}
}

// The leader sends the old version's tick while the new version is not replicated yet.
func TestScheduleThatIsSentAgainOverSlowReplicationTicksOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
		q := harness.Must(cluster.Connect().NewQueue(mq.JobQueue("reports")))
		passTick(0)
		require.NoError(t, q.Send(t.Context(), minutely("v")))
		delayReplication(cluster, 20*time.Millisecond)
		for n := 1; n <= 8; n++ {
			testwait.Sleep(time.Until(minute(n).Add(time.Duration(10*n-60) * time.Millisecond)))
			require.NoError(t, q.Send(t.Context(), minutely("v")))
		}
		passTick(9)
		require.Equal(t, minutes(1, 9), ticksIn(cluster.Records("reports")))
	})
}

// A tick takes several writes, and the calls of Cancel and CancelKey fall between all of them.
func TestScheduleThatIsCancelledDuringItsTickLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
		q := harness.Must(cluster.Connect().NewQueue(mq.JobQueue("reports")))
		require.NoError(t, q.Declare(t.Context()))
		passTick(0)
		var cancelling sync.WaitGroup
		for i := range 40 {
			name := strconv.Itoa(i)
			require.NoError(t, q.Send(t.Context(), &mq.Message{ID: name, Key: []byte(name), Repeat: &mq.Schedule{Every: time.Minute}}))
			cancelling.Go(func() {
				time.Sleep(time.Until(minute(1).Add(time.Duration(3*i-30) * time.Millisecond)))
				var n int
				var err error
				if i%2 == 0 {
					n, err = q.Cancel(t.Context(), name)
				} else {
					n, err = q.CancelKey(t.Context(), name)
				}
				assert.NoError(t, err)
				assert.Contains(t, []int{1, 2}, n)
			})
		}
		delayReplication(cluster, 5*time.Millisecond)
		cancelling.Wait()

		passTick(3)
		info := harness.Must(q.Info(t.Context()))
		require.Zero(t, info.Schedules)
		require.Zero(t, info.Unfinished())
	})
}

func TestEachTickArrivesOnceWhileBrokersAreKilled(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0") {
		synctest.Test(t, func(t *testing.T) {
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
			q := harness.Must(cluster.Connect().NewQueue(mq.JobQueue("reports")))
			passTick(0)
			const schedules = 12 // some in each partition of delayed messages
			for i := range schedules {
				m := minutely(strconv.Itoa(i))
				m.ID = string(m.Value)
				require.NoError(t, q.Send(t.Context(), m))
			}
			delayReplication(cluster, 2*time.Millisecond) // so that a kill can fall between the steps of a tick

			rng := rand.New(rand.NewPCG(seed, 7))
			for n := 1; n <= 12; n++ {
				testwait.Sleep(time.Until(minute(n).Add(time.Duration(rng.IntN(30)) * time.Millisecond)))
				id := 1 + rng.Int32N(3)
				cluster.Kill(id)
				testwait.Sleep(15 * time.Second)
				cluster.Restart(id)
			}
			passTick(13)

			byID := map[string][]*mq.Record{}
			for _, r := range cluster.Records("reports") {
				byID[string(r.Value)] = append(byID[string(r.Value)], r)
			}
			require.Len(t, byID, schedules)
			for id, records := range byID {
				require.Equal(t, minutes(1, 13), ticksIn(records), "seed %d, schedule %s", seed, id)
			}
		})
	}
}

func TestTicksPassADuplicateWindowAndStoreResults(t *testing.T) {
	cfg := mq.JobQueue("reports")
	cfg.DuplicateWindow = time.Hour
	withSchedules(t, cfg, func(s *timerService) {
		store := harness.Must(results.Open[int, int](s.Context(), s.client, s.q, time.Hour))
		s.receive(store.Handler(func(_ context.Context, job *results.Job[int]) (int, error) {
			return job.Message.Tick.Minute(), nil
		}))
		s.send(minutely("v"))
		require.Equal(s, mq.StateDelayed, harness.Must(store.Get(s.Context(), "s")).State)

		passTick(5)
		require.Equal(s, runsOf("v", 1, 5), s.runs.Take())
		require.Equal(s, results.Record[int, int]{State: results.StateDone, Result: 5}, harness.Must(store.Get(s.Context(), "s")))
	})
}

func TestTickThatIsSentAgainLeavesItsScheduleAlone(t *testing.T) {
	cfg := mq.JobQueue("reports")
	cfg.DuplicateWindow = time.Hour
	for _, key := range [][]byte{nil, []byte("t17")} {
		withSchedules(t, cfg, func(s *timerService) {
			s.receive(func(ctx context.Context, m *mq.Message) error {
				if string(m.Value) != "v1" {
					return nil
				}
				m.Value = []byte("copy")
				m.Delay = 30 * time.Second
				return s.q.Send(ctx, m)
			})
			schedule := minutely("v1")
			schedule.Key = key
			s.send(schedule)
			passTick(3)
			require.Equal(s, []string{"v1@60", "copy@90", "v1@120", "copy@150", "v1@180"}, s.runs.Take())
			require.Equal(s, 1, s.delayed())

			schedule.Value = []byte("v2")
			s.send(schedule)
			require.Zero(s, s.delayed())
			passTick(5)
			require.Equal(s, runsOf("v2", 4, 5), s.runs.Take())
		})
	}
}

func TestForwardedTicksPassADuplicateWindow(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		cfg := mq.JobQueue("mails")
		cfg.DuplicateWindow = time.Hour
		mails := harness.Must(s.client.NewQueue(cfg))
		s.receive(func(ctx context.Context, m *mq.Message) error { return mails.Send(ctx, m) })
		s.send(minutely("v"))
		passTick(3)
		require.Zero(s, harness.Must(mails.Info(s.Context())).Schedules)
		require.Equal(s, []string{"v", "v", "v"}, harness.TakeJobs(s.Context(), s.T, s.client, "mails"))
	})
}

func TestHandlerChangesAndEndsItsOwnSchedule(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.receive(func(ctx context.Context, m *mq.Message) error {
			switch {
			case string(m.Value) == "v1":
				m.Value = []byte("v2")
				m.Repeat = &mq.Schedule{Cron: "*/2 * * * *"}
				return s.q.Send(ctx, m)
			case m.Tick.Equal(minute(4)):
				n, err := s.q.Cancel(ctx, m.ID)
				assert.Equal(s, 1, n)
				return err
			}
			return nil
		})
		s.send(minutely("v1"))
		passTick(8)
		require.Equal(s, []string{"v1@60", "v2@120", "v2@240"}, s.runs.Take())
		require.Zero(s, s.info().Schedules)
	})
}

func TestScheduleAndNamedJobReplaceEachOther(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.receive(acceptJob)
		s.send(namedJob("s", "replaced", 80*time.Second))
		s.send(minutely("v"))
		passTick(2)
		s.send(namedJob("s", "last", 80*time.Second))
		passTick(5)
		require.Equal(s, []string{"v@60", "v@120", "last@210"}, s.runs.Take())
		require.Zero(s, s.info().Schedules)
	})
}

func TestOnlyTheLatestTickFollowsAnOutage(t *testing.T) {
	for _, sendsAtStart := range []bool{false, true} {
		withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
			s.send(minutely("v"))
			require.NoError(s, s.client.Close())
			const back = 5 * 24 * 60
			passTick(back)
			s.open()
			if sendsAtStart {
				s.send(minutely("v"))
			}

			var ticks harness.Lines
			s.receive(func(_ context.Context, m *mq.Message) error {
				fmt.Fprint(&ticks, int(m.Tick.Sub(bubbleStart).Minutes()))
				return nil
			})
			passTick(back + 1)
			require.Equal(s, []string{"7200", "7201"}, ticks.Take())
		})
	}
}

func TestScheduleUnderAClockThatIsSetBack(t *testing.T) {
	const year = 365 * 24 * 60
	for name, c := range map[string]struct {
		back, until int // in minutes
		restarts    bool
		want        []int
	}{
		"a year, while the broker is down": {back: year, until: 5, restarts: true, want: []int{1, 2, 3 - year, 4 - year, 5 - year}},
		"a year":                           {back: year, until: 5, want: []int{1, 2, 3 - year, 4 - year, 5 - year}},
		"ten minutes":                      {back: 10, until: 14, want: []int{1, 2, 3, 4}},
	} {
		t.Run(name, func(t *testing.T) {
			clocks := clock.Machines{1: clock.NewMachine()}
			harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
				passTick(0)
				require.NoError(t, t.Queue(mq.JobQueue("reports")).Send(t.Ctx, minutely("v")))
				passTick(2)
				if c.restarts {
					require.NoError(t, t.Cluster.Kill(1))
				}
				clocks[1].Set(-time.Duration(c.back) * time.Minute)
				if c.restarts {
					require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
				}
				passTick(c.until)
				require.Equal(t, c.want, ticksIn(t.Records("reports")))

				clocks[1].Set(0)
				testwait.Sleep(80 * time.Second)
				require.Equal(t, append(c.want, c.until, c.until+1), ticksIn(t.Records("reports")))
			})
		})
	}
}

func TestScheduleEndsWithItsTopic(t *testing.T) {
	for name, end := range map[string]func(*timerService){
		"DeleteTopics": func(s *timerService) { require.NoError(s, s.client.DeleteTopics(s.Context(), "reports")) },
		"Delete":       func(s *timerService) { require.Empty(s, harness.Must(s.q.Delete(s.Context()))) },
		"a new topic of the name": func(s *timerService) {
			require.NoError(s, s.client.DeleteTopics(s.Context(), "reports"))
			s.receive(acceptJob)
			testwait.Sleep(10 * time.Second)
			require.Zero(s, s.info().Schedules)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
				s.send(minutely("v1"))
				require.EqualValues(s, 1, s.info().Schedules)
				end(s)
				passTick(1)
				require.Empty(s, harness.Must(s.client.DelayedMessages(s.Context(), func(string) bool { return true })))

				s.send(minutely("v2"))
				s.receive(acceptJob)
				passTick(2)
				require.Equal(s, runsOf("v2", 2, 2), s.runs.Take())
			})
		})
	}
}

func TestScheduleOutlastsADeletedSubscriber(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.receive(acceptJob)
		s.send(minutely("v"))
		audit := harness.Must(s.client.NewQueue(mq.EventQueue("audit", "reports")))
		require.NoError(s, audit.Declare(s.Context()))
		harness.Must(audit.Delete(s.Context()))
		passTick(2)
		require.Equal(s, runsOf("v", 1, 2), s.runs.Take())
	})
}

func TestScheduleInMemoryIsNeitherWorkNorALoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, log := harness.OpenBus(t.Context(), t, "mem:")
		q := harness.Must(client.NewQueue(mq.JobQueue("reports")))
		passTick(0)
		client.Go(func(ctx context.Context) error { return q.Receive(ctx, acceptJob) })
		require.NoError(t, client.RunUntilIdle(t.Context(), func(ctx context.Context) error { return q.Send(ctx, minutely("v")) }))
		require.True(t, time.Now().Before(minute(1)), "it has waited for a tick")
		require.NotContains(t, log.String(), "WARN")
	})
}

func TestEveryTickKeepsItsRetries(t *testing.T) {
	for name, hasWorker := range map[string]bool{"the handler fails": true, "no worker runs": false} {
		t.Run(name, func(t *testing.T) {
			withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
				var succeeded harness.Lines
				handle := func(_ context.Context, m *mq.Message) error {
					if time.Now().Before(minute(30).Add(5 * time.Second)) {
						return errors.New("the database is down")
					}
					fmt.Fprint(&succeeded, m.Tick.Minute())
					return nil
				}
				if hasWorker {
					s.receive(handle)
				}
				s.send(minutely("v"))
				passTick(30)
				s.send(&mq.Message{ID: "s", Repeat: &mq.Schedule{Cron: "@yearly"}})
				if !hasWorker {
					s.receive(handle)
				}

				passTick(150)
				require.ElementsMatch(s, strings.Fields(strings.Trim(fmt.Sprint(minutes(1, 30)), "[]")), succeeded.Take())
				require.Zero(s, s.info().Dead+s.info().Unfinished())
			})
		})
	}
}

func TestPileOfTicks(t *testing.T) {
	for name, c := range map[string]struct {
		message mq.Message
		ordered bool // by the sender alone
		want    []string
	}{
		"overlaps":     {want: []string{"v@190", "v@190", "v@190"}},
		"runs in turn": {message: mq.Message{Key: []byte("k")}, ordered: true, want: []string{"v@190", "v@195", "v@200"}},
		"is merged":    {message: mq.Message{Key: []byte("k"), Coalesce: true}, want: []string{"v@190"}},
		"expires":      {message: mq.Message{TTL: time.Minute}, want: []string{"v@190"}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := mq.JobQueue("reports")
			cfg.Concurrency = 4
			withSchedules(t, cfg, func(s *timerService) {
				senders := cfg
				senders.OrderByKey = c.ordered
				m := minutely("v")
				m.Key = c.message.Key
				m.Coalesce = c.message.Coalesce
				m.TTL = c.message.TTL
				require.NoError(s, harness.Must(s.client.NewQueue(senders)).Send(s.Context(), m))
				passTick(3)
				s.receive(func(context.Context, *mq.Message) error {
					time.Sleep(5 * time.Second)
					return nil
				})
				testwait.Sleep(40 * time.Second)
				require.Equal(s, c.want, s.runs.Take())
			})
		})
	}
}

func TestRedrivenTicksAreNoSchedules(t *testing.T) {
	cfg := mq.JobQueue("reports")
	cfg.DuplicateWindow = time.Hour
	withSchedules(t, cfg, func(s *timerService) {
		var redriven harness.Lines
		s.receive(func(_ context.Context, m *mq.Message) error {
			if time.Since(m.Tick) < time.Second {
				return mq.Reject(nil)
			}
			fmt.Fprint(&redriven, m.Tick.Minute())
			return nil
		})
		s.send(minutely("v"))
		passTick(2)
		for i, letter := range messagesOf(s, s.q.DeadLetters(s.Context())) {
			require.Equal(s, minute(i+1), letter.Tick.UTC())
			require.Nil(s, letter.Repeat)
		}

		require.Equal(s, 2, harness.Must(s.q.Redrive(s.Context())))
		passTick(3)
		require.ElementsMatch(s, []string{"1", "2"}, redriven.Take())
		require.EqualValues(s, 1, s.info().Schedules)
		require.EqualValues(s, 1, s.info().Dead)
	})
}

func TestTicksFollowTheirKeyToANewPartition(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		passTick(0)
		q := t.Queue(mq.QueueConfig{})
		m := minutely("tick")
		m.Key = []byte("t17")
		require.NoError(t, q.Send(t.Ctx, m))
		require.NoError(t, t.Client.CreatePartitions(t.Ctx, "orders", 16))
		passTick(1)

		want := mq.DefaultPartitioner(&mq.Record{Key: m.Key}, 16, 0)
		require.NotZero(t, want)
		require.Equal(t, want, t.Records("orders")[0].Partition)
	})
}

func TestScheduleSurvivesMovesOfItsLog(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.send(&mq.Message{ID: "s", Value: []byte("v"), Repeat: &mq.Schedule{Cron: "0 12 20 * *", Zone: "Asia/Tokyo"}})
		find := func() *mq.ListedMessage {
			found := messagesOf(s, s.q.Find(s.Context(), "s"))
			require.Len(s, found, 1)
			return found[0]
		}
		other := harness.Must(s.client.NewQueue(mq.JobQueue("other")))
		before := find()
		for range 3 {
			for range 4 { // the same ID chooses the same log
				require.NoError(s, other.Send(s.Context(), &mq.Message{ID: "s", Value: harness.Noise(500 << 10), Delay: time.Second}))
			}
			testwait.Sleep(time.Minute)
			s.restart()
			other = harness.Must(s.client.NewQueue(mq.JobQueue("other")))

			moved := find()
			require.True(s, moved.Timestamp.After(before.Timestamp), "it has not moved")
			before.Timestamp = moved.Timestamp
			require.Equal(s, before, moved)
		}

		require.NoError(s, s.client.Close())
		testwait.Sleep(time.Until(before.DeliverAt.Add(-time.Minute)))
		s.open()
		s.receive(acceptJob)
		testwait.Sleep(2 * time.Minute)
		require.Equal(s, runsOf("v", (19*24+3)*60, (19*24+3)*60), s.runs.Take())
	})
}

// A cancelled message lies behind the schedule, so the leader moves the schedule once that is old enough.
func TestScheduleSurvivesTheErasureOfOtherMessages(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		s.send(&mq.Message{ID: "s", Key: []byte("t17"), Value: []byte("v"), Repeat: &mq.Schedule{Cron: "0 0 20 * *"}})
		find := func() *mq.ListedMessage { return messagesOf(s, s.q.Find(s.Context(), "s"))[0] }
		stayDownUntil := func(until time.Time) {
			require.NoError(s, s.client.Close())
			testwait.Sleep(time.Until(until))
			s.open()
			testwait.Sleep(2 * time.Minute)
		}
		before := find()
		for range 2 {
			other := harness.Must(s.client.NewQueue(mq.JobQueue("other")))
			require.NoError(s, other.Send(s.Context(), &mq.Message{ID: "s", Delay: time.Hour})) // the same ID chooses the same log
			require.Equal(s, 1, harness.Must(other.Cancel(s.Context(), "s")))
			stayDownUntil(time.Now().Add(6 * 24 * time.Hour))

			moved := find()
			require.True(s, moved.Timestamp.After(before.Timestamp), "it has not moved")
			before.Timestamp = moved.Timestamp
			require.Equal(s, before, moved)
		}

		s.receive(acceptJob)
		stayDownUntil(before.DeliverAt.Add(-time.Minute))
		require.Equal(s, runsOf("v", 19*24*60, 19*24*60), s.runs.Take())
		require.Equal(s, before.DeliverAt.AddDate(0, 1, 0), find().DeliverAt)
	})
}

// The schedules of one round take more memory than the leader reads at once.
func TestLargeRoundOfSchedulesTicksOnce(t *testing.T) {
	withSchedules(t, mq.JobQueue("reports"), func(s *timerService) {
		const schedules = 18
		var ticks harness.Lines
		s.receive(func(_ context.Context, m *mq.Message) error {
			fmt.Fprint(&ticks, m.ID, "@", m.Tick.Minute())
			return nil
		})
		var want []string
		for i := 0; len(want) < 2*schedules; i++ {
			m := minutely("")
			m.ID = strconv.Itoa(i)
			if mq.DefaultPartitioner(&mq.Record{Key: []byte(m.ID)}, 16, 0) != 0 { // all wait in one log
				continue
			}
			m.Headers = []mq.Header{{Key: "ballast", Value: make([]byte, 500<<10)}}
			s.send(m)
			want = append(want, m.ID+"@1", m.ID+"@2")
		}
		passTick(2)
		require.ElementsMatch(s, want, ticks.Take())
		require.EqualValues(s, schedules, s.info().Schedules)
	})
}

func TestScheduleOutlastsAFullDisk(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		q := t.Declared(mq.JobQueue("reports"))
		passTick(0)
		require.NoError(t, q.Send(t.Ctx, minutely("v"), &mq.Message{ID: "ended", Repeat: &mq.Schedule{Cron: "15 * * * *"}}))
		passTick(1)
		t.Fill(1)
		require.ErrorIs(t, q.Send(t.Ctx, minutely("refused")), mq.ErrKafkaStorageError)
		passTick(10)
		t.Changed(1)(q.Cancel(t.Ctx, "ended"))

		passTick(20)
		t.Heal()
		passTick(22)
		records := t.Records("reports")
		require.Equal(t, []int{1, 2, 20, 21, 22}, ticksIn(records), "the second was on its way")
		require.NotContains(t, mqtest.Values(records), "refused")
		require.EqualValues(t, 1, t.InfoOf(q).Schedules)
	})
}

func TestCoalesceMergesOnlyTheTicksOfOneSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
		q := harness.Must(client.NewQueue(mq.JobQueue("billing")))
		for _, id := range []string{"report", "invoice"} {
			require.NoError(t, q.Send(t.Context(), &mq.Message{ID: id, Key: []byte("t17"), Coalesce: true, Repeat: &mq.Schedule{Every: time.Minute}}))
			inCode := periodic.Config{Name: id, Every: time.Minute, Message: mq.Message{ID: id + " in code", Key: []byte("t18"), Coalesce: true}}
			client.Go(func(ctx context.Context) error { return periodic.Run(ctx, client, q, inCode) })
		}
		passTick(3)

		ran := make(chan string, 12)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		require.NoError(t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			ran <- m.ID
			return nil
		}))
		var ids []string
		for len(ran) > 0 {
			ids = append(ids, <-ran)
		}
		require.ElementsMatch(t, []string{"report", "invoice", "report in code", "invoice in code"}, ids)
	})
}
