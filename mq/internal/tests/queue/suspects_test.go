//go:build integration

package queue_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// afterRestart is enough for a process to start, and for its broker's reservations to end.
const afterRestart = 7 * time.Second

// find returns the only message with an ID.
func (s *service) find(queue, id string) *mq.ListedMessage {
	var found []*mq.ListedMessage
	for m, err := range s.queues[queue].Find(s.Ctx, id) {
		require.NoError(s, err)
		found = append(found, m)
	}
	require.Len(s, found, 1)
	return found[0]
}

// crashDuring crashes n times, each time when a job has started once more.
func (s *service) crashDuring(id string, n int) {
	for crashes := range n {
		for len(s.startsOf(id)) <= crashes {
			s.live(time.Second)
		}
		s.crash()
	}
}

func TestNewJobsRunBesideLongSuspects(t *testing.T) {
	bare := []mq.QueueConfig{queueseam.Bare(mq.QueueConfig{Name: "exports", Concurrency: 8})}
	for name, configs := range map[string][]mq.QueueConfig{"job queue": jobQueues(8, "exports"), "bare queue": bare} {
		t.Run(name, func(t *testing.T) {
			withService(t, configs, func(s *service) {
				s.send("exports", "long", 6, 20*time.Minute)
				for range 2 {
					s.live(afterRestart)
					s.crash()
				}
				s.live(2 * afterRestart)
				s.requireNewJobRuns("exports", time.Second)
				require.EqualValues(s, map[string]int{"job queue": 6, "bare queue": 1}[name], s.InfoOf(s.queues["exports"]).Locked)
			})
		})
	}
}

func TestRegularCrashesStopNoOtherQueueAndCostNoJob(t *testing.T) {
	withService(t, jobQueues(8, "exports", "mail"), func(s *service) {
		s.send("exports", "long", 1, 20*time.Minute)
		s.crashDuring("long0", 5)
		for range 2 {
			s.live(afterRestart)
			for range 3 {
				s.requireNewJobRuns("mail", time.Second)
				s.requireNewJobRuns("exports", time.Second)
				s.live(4 * time.Minute)
			}
			s.crash()
		}
		require.Len(s, s.startsOf("long0"), 6)
		s.live(afterRestart)
		require.Equal(s, mq.StateRetrying, s.find("exports", "long0").State)
	})
}

func TestCrashLoopCostsNoJob(t *testing.T) {
	bare := []mq.QueueConfig{queueseam.Bare(mq.QueueConfig{Name: "exports", Concurrency: 8})}
	for name, c := range map[string]struct {
		with    func(*testing.T, []mq.QueueConfig, func(*service))
		configs []mq.QueueConfig
		life    time.Duration
	}{
		"job queue":   {withService, jobQueues(8, "exports"), 3 * time.Second},
		"bare queue":  {withService, bare, 3 * time.Second},
		"worker":      {withWorker, jobQueues(8, "exports"), 3500 * time.Millisecond},
		"hot reloads": {withWorker, jobQueues(8, "exports"), 50 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			c.with(t, c.configs, func(s *service) {
				const jobs = 9
				s.send("exports", "job", jobs, c.life+10*time.Second)
				for range 12 {
					s.live(c.life)
					s.crash()
				}
				require.Greater(s, len(s.startsOf("job0")), 1)
				require.Empty(s, s.liveUntilEmpty())
				require.Equal(s, jobs, s.countDone("job"))
			})
		})
	}
}

func TestJobBehindOneThatEndsItsOnlyHandlerRuns(t *testing.T) {
	withWorker(t, jobQueues(1, "mail"), func(s *service) {
		s.send("mail", "poison", 1, time.Second)
		s.send("mail", "healthy", 1, time.Second)
		s.live(20 * time.Second)
		require.Equal(s, 1, s.countDone("healthy"))
		require.LessOrEqual(s, len(s.startsOf("poison0")), 3)
	})
}

func TestOnlyTheJobsThatKeepEndingTheirProcessAreGivenUp(t *testing.T) {
	withService(t, jobQueues(4, "exports", "mail"), func(s *service) {
		s.send("exports", "innocent", 1, 3*time.Minute)
		s.send("mail", "poison", 1, time.Minute)
		require.Equal(s, []string{"poison0"}, s.liveUntilEmpty())
		require.Equal(s, 1, s.countDone("innocent"))
		require.Equal(s, sharepartition.ReasonCrashed, s.find("mail", "poison0").Reason)

		starts := s.startsOf("poison0")
		require.Len(s, starts, 7)
		require.Greater(s, starts[6].Sub(starts[5]), 30*time.Minute)
		named := func(line string) bool {
			return strings.Contains(line, "final attempt") && strings.Contains(line, "id=poison0")
		}
		require.True(s, slices.ContainsFunc(s.log.Take(), named))
	})
}

func TestClientRunsOneLastTryAtATime(t *testing.T) {
	configs := []mq.QueueConfig{
		queueseam.Bare(mq.QueueConfig{Name: "a", Topic: "a", Concurrency: 4}),
		queueseam.Bare(mq.QueueConfig{Name: "b", Topic: "b", Concurrency: 4}),
	}
	withWorker(t, configs, func(s *service) {
		const takes = 20 * time.Second
		s.send("a", "a", 2, takes)
		s.send("b", "b", 2, takes)
		for range 2 {
			s.live(afterRestart)
			s.crash()
		}
		s.liveUntilEmpty()

		var lastStarts []time.Time
		for _, id := range []string{"a0", "a1", "b0", "b1"} {
			require.Len(s, s.startsOf(id), 3)
			lastStarts = append(lastStarts, s.startsOf(id)[2])
		}
		slices.SortFunc(lastStarts, time.Time.Compare)
		for i := range 3 {
			require.InDelta(s, takes.Seconds()+0.5, lastStarts[i+1].Sub(lastStarts[i]).Seconds(), 0.5)
		}
	})
}

// In a bare queue two crashes leave each job a final attempt, and a client runs those one at a time.
func TestRetryNowEndsTheSingleFileOfSuspects(t *testing.T) {
	withService(t, []mq.QueueConfig{queueseam.Bare(mq.QueueConfig{Name: "exports", Concurrency: 8})}, func(s *service) {
		s.send("exports", "long", 4, time.Hour)
		s.crashDuring("long3", 2)
		s.live(3 * afterRestart)
		require.EqualValues(s, 1, s.InfoOf(s.queues["exports"]).Locked)
		waiting := s.find("exports", "long3")
		require.Equal(s, mq.StateRetrying, waiting.State)
		require.Contains(s, waiting.Reason, "during 2 crashes, and waits for its turn")

		s.Changed(1)(s.queues["exports"].RetryNow(s.Ctx, waiting.Ref))
		s.live(time.Second)
		require.Equal(s, mq.StateRunning, s.find("exports", "long3").State)
		s.Changed(2)(s.queues["exports"].RetryAllNow(s.Ctx))
		s.live(time.Second)
		require.EqualValues(s, 4, s.InfoOf(s.queues["exports"]).Locked)

		// The next crash is the first of the three retried jobs. The fourth job has its final attempt beside them.
		s.crash()
		s.live(3 * afterRestart)
		require.EqualValues(s, 4, s.InfoOf(s.queues["exports"]).Locked)
	})
}

func TestBrokenConnectionIsNoCrash(t *testing.T) {
	withWorker(t, jobQueues(8, "exports"), func(s *service) {
		s.send("exports", "long", 3, 2*time.Minute)
		for range 10 {
			s.live(5 * time.Second)
			s.network.Partition(workerHost, "mq-1")
			s.breakConnections()
			s.live(time.Second)
			s.network.Heal()
			s.requireNewJobRuns("exports", 4*time.Second)
		}
		require.Empty(s, s.liveUntilEmpty())
		for i := range 3 {
			require.Len(s, s.startsOf(fmt.Sprint("long", i)), 1)
		}
	})
}

func TestQueueIsNotEmptyWhileADeadWorkersJobIsReserved(t *testing.T) {
	withWorker(t, jobQueues(1, "exports"), func(s *service) {
		s.send("exports", "long", 1, time.Hour)
		s.live(time.Second)
		cfg := s.configs[0]
		cfg.WaitMax = -1
		s.configs = nil
		s.crash()
		for m, err := range s.Queue(cfg).Messages(s.Ctx) {
			require.NoError(s, err)
			require.Equal(s, "long0", m.ID)
			break
		}
	})
}

func TestWaitBecauseOfCrashesIsTold(t *testing.T) {
	withService(t, jobQueues(8, "exports"), func(s *service) {
		s.send("exports", "long", 1, time.Hour)
		s.crashDuring("long0", 4)
		s.log.Take()
		s.live(afterRestart)

		const reason = "it was in flight during 4 crashes, and waits until a receiver has run for 120 s"
		m := s.find("exports", "long0")
		require.Equal(s, mq.StateRetrying, m.State)
		require.Contains(s, m.Reason, reason)
		require.EqualValues(s, 1, s.InfoOf(s.queues["exports"]).Retrying)
		require.Len(s, s.Refs(s.queues["exports"].Retrying(s.Ctx)), 1)
		require.Equal(s, 1, strings.Count(strings.Join(s.log.Take(), ""), reason))

		s.live(time.Until(m.DeliverAt) + time.Second)
		require.WithinDuration(s, m.DeliverAt, s.startsOf("long0")[4], time.Second)
	})
}
