package faults

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestUpgradeOfPositionsWithoutEpochs mixes clients that know the epochs of positions with those that do not, while the
// brokers are replaced. Each job must run just twice: before and after its redrive.
func TestUpgradeOfPositionsWithoutEpochs(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	withoutEpochs := buildPrograms(t, harness.CheckOut(t, "9f50091"))
	upgradePositions(t, withoutEpochs, buildPrograms(t, harness.CheckOut(t, "d6db571")), buildPrograms(t, harness.Root))
}

// rejectsOnce counts the runs of each job, and rejects the first.
type rejectsOnce struct {
	mu   sync.Mutex
	runs map[string]int
}

func (r *rejectsOnce) handle(_ context.Context, m *mq.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.runs[string(m.Key)]++
	if r.runs[string(m.Key)] == 1 {
		return mq.Reject(nil)
	}
	return nil
}

func (r *rejectsOnce) counts() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.runs)
}

func upgradePositions(t *testing.T, withoutEpochs, old, now build) {
	c := startBrokers(t, old)
	var receiver sync.WaitGroup
	defer receiver.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	client := c.Connect(t)
	for _, topic := range []string{"jobs", "dead"} {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 3, Replicas: 3}))
	}
	q, err := client.NewQueue(mq.QueueConfig{Name: "jobs", Topic: "jobs", DeadLetters: "dead"}) // keeps what could be repeated
	require.NoError(t, err)
	jobs := &rejectsOnce{runs: map[string]int{}}
	receiver.Go(func() {
		if err := q.Receive(ctx, jobs.handle); err != nil {
			t.Error(err)
		}
	})
	awaitLetters := func(n int64) {
		harness.Eventually(t, fmt.Sprint("the queue has only ", n, " dead letters"), func() bool {
			info, err := q.Info(ctx)
			return err == nil && info.Err == nil && info.Dead == n && info.Ready+info.Locked+info.Retrying+info.Dying == 0
		})
	}

	const jobsPerRound = 12
	want := map[string]int{}
	for _, step := range []struct {
		member int
		to     build
	}{{0, now}, {1, now}, {0, old}, {2, now}, {0, now}, {1, now}} {
		c.members[step.member].Stop(t)
		c.start(step.to, c.members[step.member])
		for _, redriver := range []build{now, withoutEpochs, now} {
			for range jobsPerRound {
				key := fmt.Sprint(len(want))
				want[key] = 2
				require.NoError(t, q.Send(ctx, &mq.Message{Key: []byte(key)}))
			}
			awaitLetters(jobsPerRound)
			redrive := harness.Command(t.TempDir(), redriver.vivarium, "queues", "redrive", "jobs", "-all", "-server", strings.Join(c.Seeds, ","))
			out, err := redrive.CombinedOutput()
			require.NoError(t, err, "%s", out)
			awaitLetters(0)
			require.Equal(t, want, jobs.counts())
		}
	}
}
