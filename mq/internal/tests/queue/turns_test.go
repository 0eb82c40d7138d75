//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// tenants is a service with an embedded broker, and a job queue with eight handlers whose keys are its tenants.
type tenants struct {
	*testing.T
	address string
	cfg     mq.QueueConfig
	client  *mq.Client
	q       *mq.Queue
	handle  func(context.Context, *mq.Message) error
	wg      sync.WaitGroup

	mu            sync.Mutex
	starts        map[string][]time.Time // by key
	running, most map[string]int         // by key
	done          map[string]bool        // by ID
}

// withTenants runs a scene in memory and on a disk.
func withTenants(t *testing.T, cfg mq.QueueConfig, scene func(*tenants)) {
	t.Run("mem", func(t *testing.T) { withTenantsAt(t, "mem:", cfg, scene) })
	t.Run("file", func(t *testing.T) { withTenantsAt(t, "file:"+t.TempDir(), cfg, scene) })
}

func withTenantsAt(t *testing.T, address string, cfg mq.QueueConfig, scene func(*tenants)) {
	synctest.Test(t, func(t *testing.T) {
		s := newTenants(t, cfg)
		s.address = address
		s.open()
		defer s.close()
		scene(s)
	})
}

func newTenants(t *testing.T, cfg mq.QueueConfig) *tenants {
	cfg.Name = "work"
	cfg.Concurrency = 8
	return &tenants{T: t, cfg: cfg, starts: map[string][]time.Time{}, running: map[string]int{}, most: map[string]int{}, done: map[string]bool{}}
}

func (s *tenants) open() {
	var err error
	s.client, err = mq.OpenWith(s.Context(), s.address, mq.ClientConfig{Logger: new(testlog.Buffer).Logger()})
	require.NoError(s, err)
	s.q = s.newQueue(s.client, s.cfg)
	if s.handle != nil {
		s.receive(s.handle)
	}
}

func (s *tenants) newQueue(client *mq.Client, cfg mq.QueueConfig) *mq.Queue {
	q, err := client.NewQueue(cfg)
	require.NoError(s, err)
	return q
}

func (s *tenants) close() {
	_ = s.client.Close()
	s.wg.Wait()
}

// restart restarts a service that has a disk.
func (s *tenants) restart() {
	if s.address != "mem:" {
		s.close()
		s.open()
	}
}

func (s *tenants) receive(handle func(context.Context, *mq.Message) error) {
	s.handle = handle
	s.receiveFrom(s.q, handle)
}

func (s *tenants) receiveFrom(q *mq.Queue, handle func(context.Context, *mq.Message) error) {
	s.wg.Go(func() {
		_ = q.Receive(s.Context(), func(ctx context.Context, m *mq.Message) error {
			key := string(m.Key)
			s.mu.Lock()
			s.starts[key] = append(s.starts[key], time.Now())
			s.running[key]++
			s.most[key] = max(s.most[key], s.running[key])
			s.mu.Unlock()

			err := handle(ctx, m)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.running[key]--
			if err == nil {
				s.done[m.ID] = true
			}
			return err
		})
	})
}

// lastsAsItSays is a handler whose jobs take as long as their values say.
func lastsAsItSays(ctx context.Context, m *mq.Message) error {
	takes, _ := time.ParseDuration(string(m.Value))
	return retry.Sleep(ctx, takes)
}

// jobsOfTenant returns n jobs whose IDs are the key, a slash and a number.
func jobsOfTenant(key string, n int, takes time.Duration) (jobs []*mq.Message) {
	for i := range n {
		jobs = append(jobs, &mq.Message{Key: []byte(key), ID: fmt.Sprint(key, "/", i), Value: []byte(takes.String())})
	}
	return jobs
}

func (s *tenants) send(key string, n int, takes time.Duration) {
	require.NoError(s, s.q.Send(s.Context(), jobsOfTenant(key, n, takes)...))
}

func (s *tenants) startsOf(key string) []time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.starts[key])
}

func (s *tenants) count(counts map[string]int, key string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return counts[key]
}

func (s *tenants) doneCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.done)
}

// startsWithin sends a job, and reports whether a job of its key starts within some time.
func (s *tenants) startsWithin(key string, d time.Duration) bool {
	before := len(s.startsOf(key))
	s.send(key, 1, 0)
	testwait.Sleep(d)
	synctest.Wait() // a handler may become free at this very instant
	return len(s.startsOf(key)) > before
}

func (s *tenants) requireWaits(id string, state mq.MessageState, reason string) {
	s.Helper()
	found := 0
	for m, err := range s.q.Find(s.Context(), id) {
		require.NoError(s, err)
		require.Equal(s, state, m.State)
		require.Contains(s, m.Reason, reason)
		found++
	}
	require.Equal(s, 1, found)
}

func TestKeyIntervalDelaysNoOtherKey(t *testing.T) {
	const interval = 500 * time.Millisecond
	withTenants(t, mq.QueueConfig{KeyInterval: interval}, func(s *tenants) {
		s.send("a", 300, 0)
		s.receive(lastsAsItSays)
		for range 2 {
			testwait.Sleep(10 * time.Second)
			require.True(s, s.startsWithin("b", 100*time.Millisecond))
			s.requireWaits("a/299", mq.StateBlocked, "KeyInterval")
			s.restart()
		}
		testwait.Sleep(140 * time.Second)

		require.Equal(s, 301, s.doneCount())
		starts, early := s.startsOf("a"), 0
		for i := 1; i < len(starts); i++ {
			early += harness.Btoi(starts[i].Sub(starts[i-1]) < interval)
		}
		require.LessOrEqual(s, early, 2*harness.Btoi(s.address != "mem:"), "only a restart forgets the interval")
	})
}

func TestKeyIntervalOutlastsReceivers(t *testing.T) {
	withTenantsAt(t, "mem:", mq.QueueConfig{KeyInterval: time.Minute}, func(s *tenants) {
		s.send("a", 3, 0)
		for range 3 {
			q := s.newQueue(s.client, s.cfg)
			s.receiveFrom(q, lastsAsItSays)
			testwait.Sleep(5 * time.Second)
			require.NoError(s, q.Close())
			testwait.Sleep(5 * time.Second)
		}
		require.Len(s, s.startsOf("a"), 1)

		_, err := s.client.SetShareStates(s.Context(), "work", map[mq.TopicPartition]mq.ShareState{{Topic: "work"}: {Start: 3}})
		require.NoError(s, err)
		info, err := s.q.Info(s.Context())
		require.NoError(s, err)
		require.Zero(s, info.Unfinished(), "the partition that keeps the wait does not hide the new offset")
	})
}

func TestNewKeyWaitsOneRoundOfThousands(t *testing.T) {
	const keys = 2000
	withTenantsAt(t, "mem:", mq.QueueConfig{TurnsByKey: true}, func(s *tenants) {
		var jobs []*mq.Message
		for key := range keys {
			jobs = append(jobs, jobsOfTenant(fmt.Sprint(key), 10, 100*time.Millisecond)...)
		}
		require.NoError(s, s.q.Send(s.Context(), jobs...))
		s.receive(lastsAsItSays)
		testwait.Sleep(30*time.Second + 50*time.Millisecond)

		sent := time.Now()
		require.True(s, s.startsWithin("new", 26*time.Second))
		started := s.startsOf("new")[0]
		for key := range keys {
			meanwhile := slices.DeleteFunc(s.startsOf(fmt.Sprint(key)), func(at time.Time) bool { return at.Before(sent) || !at.Before(started) })
			require.Less(s, len(meanwhile), 2)
		}
	})
}

func TestKeyWhoseJobsAllFailLeavesSpaceToOthers(t *testing.T) {
	if testing.Short() {
		t.Skip("fails 125,000 jobs")
	}
	withTenantsAt(t, "mem:", mq.QueueConfig{TurnsByKey: true}, func(s *tenants) {
		require.NoError(s, s.q.Send(s.Context(), slices.Repeat([]*mq.Message{{Key: []byte("a")}}, share.PendingMax+10_000)...))
		s.receive(func(context.Context, *mq.Message) error { return mq.RetryAfter(time.Hour, nil) })
		testwait.Sleep(time.Minute)

		info, err := s.q.Info(s.Context())
		require.NoError(s, err)
		require.InDelta(s, 120_000, info.Retrying, 5999)
		require.True(s, s.startsWithin("b", 100*time.Millisecond))
	})
}

func TestNewKeyPassesMoreBusyKeysThanHandlers(t *testing.T) {
	for name, cfg := range map[string]mq.QueueConfig{
		"turns": {TurnsByKey: true}, "turns and order": {TurnsByKey: true, OrderByKey: true}, "order": {OrderByKey: true},
	} {
		t.Run(name, func(t *testing.T) {
			withTenantsAt(t, "file:"+t.TempDir(), cfg, func(s *tenants) {
				for key := range 20 {
					s.send(fmt.Sprint("t", key), 1500, time.Second)
				}
				s.receive(lastsAsItSays)
				testwait.Sleep(5500 * time.Millisecond)
				s.restart()
				testwait.Sleep(10 * time.Second)

				if cfg.TurnsByKey {
					require.True(s, s.startsWithin("new", 3*time.Second))
				} else {
					require.False(s, s.startsWithin("new", 2*time.Minute))
				}
				if cfg.OrderByKey {
					require.Equal(s, 1, s.count(s.most, "t0"))
				}
			})
		})
	}
}

func TestSlowKeySharesHandlersWithQuickKey(t *testing.T) {
	withTenants(t, mq.QueueConfig{TurnsByKey: true}, func(s *tenants) {
		s.send("slow", 500, 20*time.Second)
		s.receive(lastsAsItSays)
		testwait.Sleep(time.Second)
		require.Equal(s, 8, s.count(s.running, "slow"))

		s.send("quick", 5000, 200*time.Millisecond)
		testwait.Sleep(69 * time.Second)
		require.LessOrEqual(s, s.count(s.running, "slow"), 5)
		s.requireWaits("slow/499", mq.StateBlocked, "its key's turn")
	})
}

// refusesUntil returns a handler for whom a provider refuses the key "a" until a time.
func refusesUntil(until time.Time, refusals *atomic.Int32) func(context.Context, *mq.Message) error {
	return func(_ context.Context, m *mq.Message) error {
		if wait := time.Until(until); wait > 0 && string(m.Key) == "a" {
			refusals.Add(1)
			return mq.PostponeKey(wait)
		}
		return nil
	}
}

func TestPostponeKeyHoldsBackOnlyThatKey(t *testing.T) {
	withTenants(t, mq.QueueConfig{KeyConcurrency: 2}, func(s *tenants) {
		var refusals atomic.Int32
		s.send("a", 300, 0)
		s.receive(refusesUntil(time.Now().Add(time.Minute), &refusals))
		testwait.Sleep(10 * time.Second)
		require.True(s, s.startsWithin("b", 100*time.Millisecond))
		require.LessOrEqual(s, refusals.Load(), int32(2))
		s.requireWaits("a/2", mq.StateBlocked, "PostponeKey")

		s.restart()
		testwait.Sleep(time.Minute)
		require.LessOrEqual(s, refusals.Load(), int32(2))
		require.Equal(s, 301, s.doneCount())
	})
}

// Quick handlers have fetched hundreds of the key's jobs ahead, and the queue has no setting for turns.
func TestPostponeKeyNeedsNoSetting(t *testing.T) {
	withTenants(t, mq.QueueConfig{}, func(s *tenants) {
		var refusals atomic.Int32
		refuse := refusesUntil(time.Now().Add(time.Minute), &refusals)
		s.send("warm", 2000, 0)
		s.send("a", 3000, 0)
		s.receive(func(ctx context.Context, m *mq.Message) error {
			return errors.Join(retry.Sleep(ctx, time.Millisecond), refuse(ctx, m))
		})
		testwait.Sleep(10 * time.Second)
		require.True(s, s.startsWithin("b", 100*time.Millisecond))
		require.LessOrEqual(s, refusals.Load(), int32(2*s.cfg.Concurrency))

		testwait.Sleep(time.Minute)
		require.Equal(s, 5001, s.doneCount())
	})
}

func TestKeyConcurrencyHoldsThroughKills(t *testing.T) {
	const keys, perKey = 5, 2200 // enough for backlogs
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
		s := newTenants(t, mq.QueueConfig{KeyConcurrency: 3})
		s.q = s.newQueue(cluster.Connect(), s.cfg)
		for key := range keys {
			s.send(fmt.Sprint(key), perKey, 0)
		}
		for range 3 {
			s.receiveFrom(s.newQueue(cluster.Connect(), s.cfg), func(ctx context.Context, m *mq.Message) error {
				rng := rand.New(rand.NewPCG(uint64(m.Offset), uint64(m.Deliveries)))
				takes := time.Duration(1+rng.IntN(3)) * 20 * time.Millisecond
				if rng.IntN(400) == 0 {
					takes = 8 * time.Second
				}
				if err := retry.Sleep(ctx, takes); err != nil || rng.IntN(20) == 0 {
					return errors.New("no such mailbox")
				}
				return nil
			})
		}

		for round := range 4 {
			testwait.Sleep(3 * time.Second)
			leader := cluster.WaitLeader("work", 0)
			if round == 2 {
				cluster.MoveAllLeaders()
				continue
			}
			cluster.Kill(leader)
			testwait.Sleep(8 * time.Second)
			cluster.Restart(leader)
		}
		testwait.Sleep(2 * time.Minute)
		require.Equal(t, keys*perKey, s.doneCount())
		for key := range keys {
			require.Equal(t, 3, s.count(s.most, fmt.Sprint(key)))
		}
	})
}

//ci:race
func TestCoalescedJobsRunOneAtATimeWithinKeyConcurrency(t *testing.T) {
	withTenants(t, mq.QueueConfig{KeyConcurrency: 4}, func(s *tenants) {
		for i, job := range jobsOfTenant("a", 20, time.Second) {
			job.Coalesce = true
			job.Subject = fmt.Sprint("kind", i%10)
			require.NoError(s, s.q.Send(s.Context(), job))
		}
		s.send("b", 40, time.Second)
		s.receive(lastsAsItSays)
		testwait.Sleep(3500 * time.Millisecond)
		s.restart()
		testwait.Sleep(time.Minute)

		require.Equal(s, 1, s.count(s.most, "a"))
		require.Equal(s, 4, s.count(s.most, "b"))
		require.Less(s, len(s.startsOf("a")), 20, "copies are skipped")
		info, err := s.q.Info(s.Context())
		require.NoError(s, err)
		require.Zero(s, info.Unfinished())
	})
}

func TestWaitingRetryHoldsNoSlot(t *testing.T) {
	withTenants(t, mq.QueueConfig{KeyConcurrency: 1}, func(s *tenants) {
		require.NoError(s, s.q.Send(s.Context(), keyedJob("fails", "a")))
		s.receive(func(ctx context.Context, m *mq.Message) error {
			if m.ID == "fails" {
				return mq.RetryAfter(time.Hour, nil)
			}
			return nil
		})
		for range 2 {
			testwait.Sleep(time.Second)
			require.True(s, s.startsWithin("a", 100*time.Millisecond))
			s.restart()
		}
	})
}

func TestWaitingSuspectHoldsNoSlot(t *testing.T) {
	configs := jobQueues(8, "work")
	configs[0].KeyConcurrency = 1
	withService(t, configs, func(s *service) {
		job := func(id string, takes time.Duration) {
			require.NoError(s, s.queues["work"].Send(s.Ctx, &mq.Message{ID: id, Key: []byte("a"), Value: []byte(takes.String())}))
		}
		job("suspect", time.Hour)
		s.crashDuring("suspect", 3)
		s.live(afterRestart + 30*time.Second) // under KeyConcurrency a new leader waits out the lock
		require.Equal(s, mq.StateRetrying, s.find("work", "suspect").State)

		job("next", time.Minute)
		s.live(time.Second)
		require.Len(s, s.startsOf("next"), 1)
		s.live(55 * time.Second)
		require.Len(s, s.startsOf("suspect"), 3, "its wait is over, but its key has no slot")
		s.live(10 * time.Second)
		require.Len(s, s.startsOf("suspect"), 4)
	})
}

func TestPurgeEndsTheBacklogOfAKeyWithLimits(t *testing.T) {
	withTenants(t, mq.QueueConfig{KeyConcurrency: 2}, func(s *tenants) {
		s.send("a", 11_000, time.Minute)
		s.receive(lastsAsItSays)
		testwait.Sleep(time.Second)
		s.requireWaits("a/2", mq.StateBlocked, "KeyConcurrency")
		s.requireWaits("a/10999", mq.StateBlocked, "KeyConcurrency")

		purged, err := s.q.Purge(s.Context())
		require.NoError(s, err)
		require.EqualValues(s, 10_998, purged)
		testwait.Sleep(time.Minute)
		require.True(s, s.startsWithin("a", 100*time.Millisecond))
		require.Len(s, s.startsOf("a"), 3)
	})
}

// One worker's kind of job neither takes the other's slots, nor costs its keys their turns.
func TestKeysTakeTurnsForEachFilter(t *testing.T) {
	withTenantsAt(t, "mem:", mq.QueueConfig{KeyConcurrency: 20}, func(s *tenants) {
		send := func(subject, key string, n int, takes time.Duration) {
			jobs := jobsOfTenant(key, n, takes)
			for _, job := range jobs {
				job.Subject = subject
			}
			require.NoError(s, s.q.Send(s.Context(), jobs...))
		}
		for _, subject := range []string{"mail", "sms"} {
			cfg := s.cfg
			cfg.Filter.Subjects = []string{subject}
			s.receiveFrom(s.newQueue(s.client, cfg), lastsAsItSays)
		}
		testwait.Sleep(time.Second)
		send("sms", "a", 1000, time.Second)
		testwait.Sleep(1500 * time.Millisecond)

		send("mail", "a", 1, time.Hour)
		send("sms", "b", 1, 0)
		testwait.Sleep(time.Second)
		require.Len(s, s.startsOf("b"), 1)
		require.Equal(s, 9, s.count(s.most, "a"))
	})
}

func TestJobsWithoutKeyTakeTurnsAsOneKey(t *testing.T) {
	withTenants(t, mq.QueueConfig{KeyConcurrency: 1, OrderByKey: true}, func(s *tenants) {
		require.NoError(s, s.q.Send(s.Context(), slices.Repeat([]*mq.Message{{Value: []byte("1s")}}, 11_000)...))
		s.receive(lastsAsItSays)
		testwait.Sleep(2500 * time.Millisecond)
		s.restart()
		testwait.Sleep(2500 * time.Millisecond)
		require.True(s, s.startsWithin("a", time.Second))
		require.Equal(s, 8, s.count(s.most, ""))
	})
}

// The limit holds for the retries that were read before it was set, and leaves no order behind when it is removed.
//
//ci:race
func TestDeploysAddAndRemoveKeyConcurrency(t *testing.T) {
	withTenantsAt(t, "file:"+t.TempDir(), mq.QueueConfig{}, func(s *tenants) {
		s.send("a", 50, time.Second)
		s.receive(func(context.Context, *mq.Message) error { return mq.RetryAfter(time.Minute, nil) })
		testwait.Sleep(time.Second)

		deploy := func(keyConcurrency int) (most int) {
			s.close()
			s.cfg.KeyConcurrency = keyConcurrency
			s.handle = lastsAsItSays
			clear(s.most)
			s.open()
			testwait.Sleep(70 * time.Second)
			return s.count(s.most, "a")
		}
		require.Equal(s, 2, deploy(2))
		s.send("a", 11_000, time.Second)
		testwait.Sleep(time.Second)
		require.Equal(s, 8, deploy(0))
	})
}

func TestRetryNowEndsThePostponementOfAKey(t *testing.T) {
	withTenantsAt(t, "mem:", mq.QueueConfig{KeyConcurrency: 1}, func(s *tenants) {
		var refused atomic.Bool
		s.send("a", 5, 0)
		s.receive(func(context.Context, *mq.Message) error {
			if refused.Swap(true) {
				return nil
			}
			return mq.PostponeKey(time.Hour)
		})
		testwait.Sleep(time.Second)
		require.Zero(s, s.doneCount())

		_, err := s.q.RetryAllNow(s.Context())
		require.NoError(s, err)
		testwait.Sleep(time.Second)
		require.Equal(s, 5, s.doneCount())
	})
}

func TestLimitsByKeyAreChecked(t *testing.T) {
	withTenantsAt(t, "mem:", mq.QueueConfig{}, func(s *tenants) {
		for field, cfg := range map[string]mq.QueueConfig{"KeyConcurrency": {KeyConcurrency: -1}, "KeyInterval": {KeyInterval: 500}} {
			cfg.Name = "other"
			_, err := s.client.NewQueue(cfg)
			require.ErrorContains(s, err, field)
		}
	})
}

// A job with Coalesce is in its key's chain, which shows no turns to the next leader.
func TestPostponeKeyOfACoalescingJobOutlastsARestart(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, copiesOf("index", 1)...))
		t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.PostponeKey(time.Minute) })
		t.RestartBroker()
		require.NoError(t, q.Send(t.Ctx, jobsOfKey("doc", "print")...))
		require.Empty(t, t.Receive(q, 30*time.Second, nil))
		require.Len(t, t.Receive(q, time.Minute, nil), 2)
	})
}
