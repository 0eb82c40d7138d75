//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestRetryNowEndsAPostponementOnAQueueWithoutTurns(t *testing.T) {
	withTenantsAt(t, "mem:", mq.QueueConfig{}, func(s *tenants) {
		var refused atomic.Bool
		s.send("a", 1, 0)
		s.receive(func(context.Context, *mq.Message) error {
			if refused.Swap(true) {
				return nil
			}
			return mq.PostponeKey(time.Hour)
		})
		testwait.Sleep(time.Second)
		n, err := s.q.RetryAllNow(s.Context())
		require.NoError(s, err)
		testwait.Sleep(time.Minute)
		require.Equal(s, 1, s.doneCount(), "RetryAllNow reported %d", n)
	})
}

func TestOrderThatIsTurnedOnCoversJobsThatTakeTurns(t *testing.T) {
	withTenantsAt(t, "file:"+t.TempDir(), mq.QueueConfig{TurnsByKey: true}, func(s *tenants) {
		s.send("a", 500, time.Second)
		s.receive(lastsAsItSays)
		testwait.Sleep(1500 * time.Millisecond)
		s.close()
		s.cfg.OrderByKey = true
		s.open()
		testwait.Sleep(20 * time.Second)

		s.mu.Lock()
		clear(s.most)
		s.mu.Unlock()
		testwait.Sleep(10 * time.Minute)
		require.Equal(s, 1, s.count(s.most, "a"))
		require.GreaterOrEqual(s, s.doneCount(), 500)
	})
}

func TestJobThatIsGivenBackUsesUpNoInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTenants(t, mq.QueueConfig{KeyInterval: 10 * time.Second, Priorities: 3})
		s.cfg.Concurrency = 1
		s.q = s.newQueue(mqtest.Start(t).Connect(), s.cfg)
		for key := range 3 {
			jobs := jobsOfTenant(fmt.Sprint(key), 30, time.Duration(300+key*400)*time.Millisecond)
			for _, j := range jobs {
				j.Priority = key
			}
			require.NoError(t, s.q.Send(t.Context(), jobs...))
		}
		s.receive(lastsAsItSays)
		testwait.Sleep(200 * time.Second)

		for key := range 3 {
			require.InDelta(t, 18, len(s.startsOf(fmt.Sprint(key))), 2)
		}
	})
}

func TestTenantWithManyRetriesGoesOnWhenThePartitionHasDrained(t *testing.T) {
	withTenantsAt(t, "mem:", mq.QueueConfig{TurnsByKey: true}, func(s *tenants) {
		s.send("a", 100, 0)
		var failing atomic.Bool
		failing.Store(true)
		gate := make(chan struct{})
		s.receive(func(_ context.Context, m *mq.Message) error {
			if string(m.Key) == "a" && failing.Load() {
				return mq.RetryAfter(6*time.Hour, nil)
			}
			<-gate
			return nil
		})
		testwait.Sleep(time.Second)
		failing.Store(false)
		var jobs []*mq.Message
		for i := range 130_000 {
			jobs = append(jobs, &mq.Message{Key: fmt.Append(nil, "k", i), ID: "x"})
		}
		s.send("hold", 2000, 0)
		testwait.Sleep(time.Second)
		require.NoError(s, s.q.Send(s.Context(), jobs...))
		require.NoError(s, s.q.Send(s.Context(), &mq.Message{Key: []byte("a"), ID: "late"}))
		close(gate)
		testwait.Sleep(time.Minute)
		require.Len(s, s.startsOf("a"), 101)
	})
}

func TestPostponementEndsWithItsJob(t *testing.T) {
	for _, end := range []string{"Purge", "Cancel", "TTL"} {
		t.Run(end, func(t *testing.T) {
			withTenantsAt(t, "mem:", mq.QueueConfig{KeyConcurrency: 1}, func(s *tenants) {
				first := &mq.Message{Key: []byte("a"), ID: "first"}
				if end == "TTL" {
					first.TTL = 5 * time.Second
				}
				require.NoError(s, s.q.Send(s.Context(), first))
				s.receive(func(_ context.Context, m *mq.Message) error {
					if m.ID == "first" {
						return mq.PostponeKey(time.Hour)
					}
					return nil
				})
				testwait.Sleep(time.Second)
				switch end {
				case "Purge":
					harness.Must(s.q.Purge(s.Context()))
				case "Cancel":
					harness.Must(s.q.Cancel(s.Context(), "first"))
				}

				s.send("a", 1, 0)
				testwait.Sleep(time.Minute)
				require.Equal(s, 1, s.doneCount())
			})
		})
	}
}
