//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func namedJob(id, value string, wait time.Duration) *mq.Message {
	return &mq.Message{ID: id, Replace: true, Value: []byte(value), Delay: wait}
}

// timerService is a service with an embedded broker and one queue. It notes each run as "value@second".
type timerService struct {
	*testing.T
	address string
	cfg     mq.QueueConfig
	began   time.Time
	client  *mq.Client
	q       *mq.Queue
	handle  func(context.Context, *mq.Message) error // nil until receive
	runs    harness.Lines
}

// withTimers runs a test on mem: and on file:.
func withTimers(t *testing.T, cfg mq.QueueConfig, test func(*timerService)) {
	for kind, address := range map[string]string{"mem": "mem:", "file": "file:" + t.TempDir()} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &timerService{T: t, address: address, cfg: cfg}
				s.open()
				s.began = time.Now()
				test(s)
			})
		})
	}
}

func (s *timerService) open() {
	s.client, _ = harness.OpenBus(s.Context(), s.T, s.address)
	s.q = harness.Must(s.client.NewQueue(s.cfg))
	if s.handle != nil {
		s.receive(s.handle)
	}
}

func acceptJob(context.Context, *mq.Message) error { return nil }

func (s *timerService) receive(handle func(context.Context, *mq.Message) error) {
	s.handle = handle
	q := s.q
	s.client.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
			fmt.Fprintf(&s.runs, "%s@%d", m.Value, time.Since(s.began)/time.Second)
			return handle(ctx, m)
		})
	})
}

func (s *timerService) restart() {
	if s.address != "mem:" {
		require.NoError(s, s.client.Close())
		s.open()
	}
}

func (s *timerService) send(messages ...*mq.Message) {
	require.NoError(s, s.q.Send(s.Context(), messages...))
}

func (s *timerService) transact(id string, do func(*mq.Transaction) error) error {
	p := harness.Must(s.client.NewProducer(mq.ProducerConfig{TransactionalID: id}))
	defer p.Close()
	return p.Transact(s.Context(), do)
}

func (s *timerService) commit(m *mq.Message) {
	require.NoError(s, s.transact(m.ID, func(tx *mq.Transaction) error { return s.q.SendIn(tx, m) }))
}

func (s *timerService) sleepUntil(since time.Duration) { testwait.Sleep(since - time.Since(s.began)) }

func (s *timerService) delayed() int { return int(harness.Must(s.q.Info(s.Context())).Delayed) }

// Fifty changes of a plan race, the handler renews the subscription, and the service restarts twice.
func TestReplaceByRacingSendersAndByTheHandler(t *testing.T) {
	cfg := mq.JobQueue("charges")
	cfg.DuplicateWindow = time.Hour
	cfg.Priorities = 2
	withTimers(t, cfg, func(s *timerService) {
		s.send(namedJob("17", "monthly", time.Minute))
		s.restart()
		s.began = time.Now()
		var senders sync.WaitGroup
		for i := range 50 {
			senders.Go(func() {
				q := harness.Must(s.client.NewQueue(cfg))
				defer q.Close()
				m := namedJob("17", "yearly", 2*time.Minute)
				m.Key = fmt.Append(nil, i)
				m.Priority = i % 2
				assert.NoError(s, q.Send(s.Context(), m))
			})
		}
		senders.Wait()
		require.Equal(s, 1, s.delayed())
		s.restart()

		s.receive(func(ctx context.Context, m *mq.Message) error {
			m.Delay = 3 * time.Minute
			return s.q.Send(ctx, m)
		})
		s.sleepUntil(9 * time.Minute)
		require.Equal(s, []string{"yearly@120", "yearly@300", "yearly@480"}, s.runs.Take())
		require.Equal(s, 1, s.delayed())
	})
}

func TestReplaceByAHandlerThatCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		var runs harness.Lines
		start := func(afterSend func(context.Context) error) (*mq.Client, *mq.Queue) {
			client := cluster.Connect()
			q := harness.Must(client.NewQueue(mq.JobQueue("charges")))
			client.Go(func(ctx context.Context) error {
				return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
					_, _ = runs.Write(m.Value)
					if string(m.Value) == "successor" {
						return nil
					}
					return errors.Join(q.Send(ctx, namedJob("17", "successor", time.Hour)), afterSend(ctx))
				})
			})
			return client, q
		}
		crashing, q := start(func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		require.NoError(t, q.Send(t.Context(), namedJob("17", "first", time.Second)))
		testwait.Sleep(5 * time.Second)
		cluster.Kill(1)
		_ = crashing.Close() // it reaches no broker
		cluster.Restart(1)

		_, q = start(func(context.Context) error { return nil })
		testwait.Sleep(time.Minute)
		require.EqualValues(t, 1, harness.Must(q.Info(t.Context())).Delayed)
		testwait.Sleep(time.Hour)
		require.Equal(t, []string{"first", "first", "successor"}, runs.Take())
	})
}

func TestReplaceLeavesDueJobsAlone(t *testing.T) {
	withTimers(t, mq.JobQueue("timers"), func(s *timerService) {
		s.send(namedJob("a", "a1", time.Second))
		s.sleepUntil(2 * time.Second)
		s.send(namedJob("a", "a2", time.Minute))
		s.receive(acceptJob)
		s.sleepUntil(3 * time.Second)

		s.send(&mq.Message{ID: "b", Value: []byte("before"), Delay: 10 * time.Second})
		s.send(namedJob("b", "b1", 24*time.Hour))
		s.send(&mq.Message{ID: "b", Value: []byte("between"), Delay: 20 * time.Second})
		require.Equal(s, 3, s.delayed())
		s.send(namedJob("b", "b2", -time.Hour), namedJob("b", "b3", 30*time.Second)) // the first of these is due
		s.sleepUntil(40 * time.Second)
		s.commit(namedJob("c", "c1", 0))
		s.send(namedJob("c", "c2", 5*time.Second))

		s.sleepUntil(63 * time.Second)
		require.Equal(s, []string{"a1@2", "b2@3", "b3@33", "c1@40", "c2@45", "a2@62"}, s.runs.Take())
		require.Zero(s, s.delayed())
		require.ErrorIs(s, s.q.Send(s.Context(), namedJob("", "no name", time.Second)), mq.ErrInvalidRecord)
	})
}

func TestReplacedJobIsGoneWhenSendReturns(t *testing.T) {
	withTimers(t, mq.JobQueue("timers"), func(s *timerService) {
		for i := range 100 {
			s.send(namedJob("a", fmt.Sprint(i), time.Hour))
			require.Len(s, harness.Must(s.client.DelayedMessages(s.Context(), func(string) bool { return true })), 1)
			var values []string
			for m, err := range s.q.Find(s.Context(), "a") {
				require.NoError(s, err)
				require.True(s, m.Replace)
				values = append(values, string(m.Value))
			}
			require.Equal(s, []string{fmt.Sprint(i)}, values)
		}
		require.Equal(s, 1, harness.Must(s.q.Cancel(s.Context(), "a")))
		s.restart()
		require.Zero(s, s.delayed())
	})
}

// A commit replaces and an abort does not, also while another transaction keeps the commit from taking effect.
func TestReplaceInTransactions(t *testing.T) {
	withTimers(t, mq.JobQueue("timers"), func(s *timerService) {
		var ran harness.Lines
		s.receive(func(_ context.Context, m *mq.Message) error {
			_, err := ran.Write(m.Value)
			return err
		})
		s.send(namedJob("a", "old a", 5*time.Second), namedJob("b", "old b", 5*time.Second))
		var slow sync.WaitGroup
		slow.Go(func() {
			assert.NoError(s, s.transact("slow", func(tx *mq.Transaction) error {
				for i := range 40 { // enough to reach every partition
					assert.NoError(s, s.q.SendIn(tx, &mq.Message{ID: fmt.Sprint(i), Delay: time.Hour}))
				}
				time.Sleep(20 * time.Second)
				return nil
			}))
		})

		s.sleepUntil(time.Second)
		s.commit(namedJob("a", "new a", 40*time.Second))
		abort := errors.New("abort")
		require.ErrorIs(s, s.transact("b", func(tx *mq.Transaction) error {
			require.NoError(s, s.q.SendIn(tx, namedJob("b", "new b", 40*time.Second)))
			time.Sleep(time.Second)
			return abort
		}), abort)
		s.commit(namedJob("c", "old c", 30*time.Second))
		s.send(namedJob("c", "new c", 0))
		slow.Wait()

		s.sleepUntil(23 * time.Second)
		s.restart()
		testwait.Sleep(time.Minute)
		require.Equal(s, []string{"new c", "old b", "new a"}, ran.Take())
	})
}

// A job is due while its topic takes nothing, so the broker keeps it among the delayed ones.
func TestReplaceLeavesAJobAloneThatItsTopicHasRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client := cluster.Connect()
		q := harness.Must(client.NewQueue(mq.JobQueue("timers")))
		limit := func(bytes string) {
			require.NoError(t, client.AlterTopicConfigs(t.Context(), "timers", mq.ConfigChange{Name: "max.message.bytes", Value: bytes}))
		}
		due := namedJob("a", "due", time.Second)
		due.Key = make([]byte, 2000)
		require.NoError(t, q.Send(t.Context(), due))
		limit("1000")
		testwait.Sleep(5 * time.Second)
		require.Empty(t, cluster.Records("timers"))

		require.NoError(t, q.Send(t.Context(), namedJob("a", "next", 30*time.Second)))
		limit("100000")
		testwait.Sleep(time.Minute)
		require.ElementsMatch(t, []string{"due", "next"}, harness.TakeJobs(t.Context(), t, client, "timers"))
	})
}

// sentVersion is one message of a name.
type sentVersion struct {
	delay       time.Duration
	began, done time.Time // of its Send
}

// keepReplacing sets a name until stop is set. Its values are large, so that the log is rewritten often.
func keepReplacing(t *testing.T, q *mq.Queue, name int, rng *rand.Rand, stop *atomic.Bool) (versions []sentVersion) {
	for !stop.Load() {
		v := sentVersion{delay: []time.Duration{0, 2 * time.Second, 100 * time.Second}[rng.IntN(3)], began: time.Now()}
		value := fmt.Sprintf("%d %d %8000s", name, len(versions), "")
		assert.NoError(t, q.Send(t.Context(), namedJob(fmt.Sprint(name), value, v.delay)))
		v.done = time.Now()
		versions = append(versions, v)
		time.Sleep(time.Duration(100+rng.IntN(1+name*name*10)) * time.Millisecond)
	}
	return versions
}

func TestReplaceWhileBrokersAreKilled(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-3", "0") {
		synctest.Test(t, func(t *testing.T) {
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
			client := cluster.Connect()
			q := harness.Must(client.NewQueue(mq.JobQueue("timers")))
			var ran sync.Map
			client.Go(func(ctx context.Context) error {
				return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
					var key [2]int
					_, err := fmt.Sscan(string(m.Value), &key[0], &key[1])
					ran.Store(key, true)
					return err
				})
			})
			var versions [40][]sentVersion
			var stop atomic.Bool
			var senders sync.WaitGroup
			for name := range versions {
				senders.Go(func() { versions[name] = keepReplacing(t, q, name, rand.New(rand.NewPCG(seed, uint64(name))), &stop) })
			}

			rng := rand.New(rand.NewPCG(seed, 99))
			for range 4 {
				time.Sleep(time.Duration(2000+rng.IntN(3000)) * time.Millisecond)
				id := 1 + rng.Int32N(3)
				cluster.Kill(id)
				time.Sleep(8 * time.Second)
				cluster.Restart(id)
			}
			stop.Store(true)
			senders.Wait()
			time.Sleep(130 * time.Second)

			for name, all := range versions {
				for i, v := range all {
					_, hasRun := ran.Load([2]int{name, i})
					wasDue := i == len(all)-1 || v.delay == 0 || all[i+1].began.After(v.done.Add(v.delay+time.Millisecond))
					if wasDue {
						require.True(t, hasRun, "seed %d: version %d of %d is lost", seed, i, name)
					} else if all[i+1].done.Before(v.began.Add(v.delay)) {
						require.False(t, hasRun, "seed %d: version %d of %d was replaced, and has run", seed, i, name)
					}
				}
			}
		})
	}
}

func TestReplaceInAWrongPartitionIsRefused(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, namedJob("a", "", time.Hour)))
		p := harness.Must(t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
		accepted := 0
		for partition := range harness.Must(t.Client.DescribeTopic(t.Ctx, delay.Topic)).Partitions {
			err := p.SendSync(t.Ctx, &mq.Record{Topic: delay.Topic, Partition: int32(partition), Headers: []mq.Header{
				{Key: share.HeaderID, Value: []byte("a")},
				{Key: share.HeaderReplace},
				{Key: delay.HeaderTopic, Value: []byte("orders")},
				harness.NumberHeader(delay.HeaderPartition, 0), harness.NumberHeader(delay.HeaderNamedWait, 1000),
			}})
			if err == nil {
				accepted++
			} else {
				require.ErrorContains(t, err, "belongs in partition")
			}
		}
		require.Equal(t, 1, accepted)
		require.Equal(t, "delayed=1", t.Counts(t.Queue(mq.QueueConfig{})))
	})
}

// January's charge falls due while a transaction that moves it is open. February's is sent before that ends.
func TestHeldJobIsReplacedOnlyByTheTransactionThatHoldsIt(t *testing.T) {
	abort := errors.New("abort")
	for name, c := range map[string]struct {
		end  error
		want []string
	}{"abort": {abort, []string{"january", "february"}}, "commit": {nil, []string{"february"}}} {
		t.Run(name, func(t *testing.T) {
			withTimers(t, mq.JobQueue("charges"), func(s *timerService) {
				var ran harness.Lines
				s.receive(func(_ context.Context, m *mq.Message) error {
					_, err := ran.Write(m.Value)
					return err
				})
				s.send(namedJob("17", "january", 5*time.Second))
				require.ErrorIs(s, s.transact("move", func(tx *mq.Transaction) error {
					require.NoError(s, s.q.SendIn(tx, namedJob("17", "moved", time.Hour)))
					s.sleepUntil(10 * time.Second)
					s.send(namedJob("17", "february", time.Minute))
					s.sleepUntil(20 * time.Second)
					return c.end
				}), c.end)

				testwait.Sleep(5 * time.Minute)
				require.Equal(s, c.want, ran.Take())
				require.Zero(s, s.delayed())
			})
		})
	}
}

func TestForwardedRunsOfANameDoNotReplaceEachOther(t *testing.T) {
	withTimers(t, mq.JobQueue("charges"), func(s *timerService) {
		receipts := harness.Must(s.client.NewQueue(mq.JobQueue("receipts")))
		require.NoError(s, receipts.Declare(s.Context()))
		s.receive(func(ctx context.Context, m *mq.Message) error {
			m.Delay = time.Hour
			return receipts.Send(ctx, m)
		})
		for range 2 {
			s.send(namedJob("17", "charge", 0))
			testwait.Sleep(time.Minute)
		}
		require.EqualValues(s, 2, harness.Must(receipts.Info(s.Context())).Delayed)
	})
}

func TestMessageThatIsForwardedUnderANewNameReplaces(t *testing.T) {
	withTimers(t, mq.JobQueue("charges"), func(s *timerService) {
		reminders := harness.Must(s.client.NewQueue(mq.JobQueue("reminders")))
		require.NoError(s, reminders.Declare(s.Context()))
		s.receive(func(ctx context.Context, m *mq.Message) error {
			m.ID = "reminder/17"
			m.Replace = true
			m.Delay = time.Hour
			return reminders.Send(ctx, m)
		})
		for range 2 {
			s.send(namedJob("17", "charge", 0))
			testwait.Sleep(time.Minute)
		}
		require.EqualValues(s, 1, harness.Must(reminders.Info(s.Context())).Delayed)
	})
}
