package mqtest_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// startWorker receives from the queue "q" on a client of its own, and returns a function that stops it in order.
func startWorker(t *testing.T, c *mqtest.Cluster, handle func(context.Context, *mq.Message) error) (stop func()) {
	q, err := c.Connect().NewQueue(mq.QueueConfig{Name: "q", Topic: "jobs", Concurrency: 2})
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() { done <- q.Receive(context.Background(), handle) }()
	return func() {
		assert.NoError(t, q.Shutdown(t.Context()))
		assert.ErrorIs(t, <-done, mq.ErrClosed)
	}
}

// Each process has a broker and a worker, which handles messages of the other brokers too.
func TestRollingDeployRunsEachJobOnce(t *testing.T) {
	t.Run("short", func(t *testing.T) { deployBesideJobs(t, 120, 700*time.Millisecond) })
	t.Run("long", func(t *testing.T) { deployBesideJobs(t, 48, 8*time.Second) })
}

func deployBesideJobs(t *testing.T, count int, length time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
		c.CreateTopic("jobs", 3)
		var jobs []*mq.Record
		want := map[string]int{}
		for i := range count {
			jobs = append(jobs, &mq.Record{Topic: "jobs", Key: []byte(strconv.Itoa(i))})
			want[strconv.Itoa(i)] = 1
		}
		c.ProduceRecords(jobs...)
		var mu sync.Mutex
		runs := map[string]int{}
		handle := func(_ context.Context, m *mq.Message) error {
			testwait.Sleep(length + time.Duration(m.Offset%4)*length/3)
			mu.Lock()
			defer mu.Unlock()
			runs[string(m.Key)]++
			return nil
		}
		stops := []func(){startWorker(t, c, handle), startWorker(t, c, handle), startWorker(t, c, handle)}

		for i, id := range c.IDs() {
			testwait.Sleep(time.Second)
			stops[i]()
			c.Stop(id)
			c.Restart(id)
			stops[i] = startWorker(t, c, handle)
			for partition := range int32(3) {
				c.WaitInSync("jobs", partition, 3)
			}
		}
		c.Patience = 5 * time.Minute
		c.WaitQueueEmpty("q")
		for _, stop := range stops {
			stop()
		}
		require.Equal(t, want, runs)
	})
}

func TestBrokerStopsBesideAHandlerThatDoesNotReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaderCluster(t)
		q, err := c.Connect().NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
		require.NoError(t, err)
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, c.Cluster.Stop(t.Context(), 3)) // without a deadline
			require.NoError(t, m.Settle(t.Context(), nil))
			break
		}
	})
}

func TestOtherQueuesGoOnWhileABrokerWaitsForAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaderCluster(t)
		slow, err := c.Connect().NewQueue(mq.QueueConfig{Name: "slow", Topic: "t"})
		require.NoError(t, err)
		quick, err := c.Connect().NewQueue(mq.QueueConfig{Name: "quick", Topic: "t"})
		require.NoError(t, err)

		for job, err := range slow.Messages(t.Context()) {
			require.NoError(t, err)
			stopped := make(chan error, 1)
			go func() { stopped <- c.Cluster.Stop(t.Context(), 3) }()
			testwait.Sleep(10 * time.Second)

			for m, err := range quick.Messages(t.Context()) {
				require.NoError(t, err)
				require.NoError(t, m.Settle(t.Context(), nil))
				break
			}
			require.NoError(t, job.Settle(t.Context(), nil))
			require.NoError(t, <-stopped)
			break
		}
	})
}

func TestJobThatComesLateInAStopKeepsItsLock(t *testing.T) {
	for name, late := range map[string]mq.QueueConfig{
		"another partition of the slow queue": {Name: "slow", Topic: "u"},
		"another queue":                       {Name: "other", Topic: "u"},
		"a queue with shorter locks":          {Name: "other", Topic: "u", LockDuration: 16 * time.Second},
	} {
		t.Run(name, func(t *testing.T) { receiveLateInAStop(t, late) })
	}
}

// receiveLateInAStop asks for a job of 15 s when the broker has waited 20 s for a job of the queue "slow".
func receiveLateInAStop(t *testing.T, cfg mq.QueueConfig) {
	synctest.Test(t, func(t *testing.T) {
		c := leaderCluster(t)
		require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "u", Assignment: [][]int32{{3, 1, 2}}}))
		c.Produce("u", "late")
		early, err := c.Connect().NewQueue(mq.QueueConfig{Name: "slow", Topic: "t"})
		require.NoError(t, err)
		late, err := c.Connect().NewQueue(cfg)
		require.NoError(t, err)

		var wg sync.WaitGroup
		defer wg.Wait()
		for job, err := range early.Messages(t.Context()) {
			require.NoError(t, err)
			wg.Go(func() { assert.NoError(t, c.Cluster.Stop(t.Context(), 3)) })
			testwait.Sleep(20 * time.Second)

			wg.Go(func() { assert.NoError(t, runOneJob(t.Context(), late, 15*time.Second)) })
			testwait.Sleep(5 * time.Second)
			require.NoError(t, job.Settle(t.Context(), nil))
			break
		}
	})
}

// runOneJob holds the queue's next message for some time, and acknowledges it.
func runOneJob(ctx context.Context, q *mq.Queue, length time.Duration) error {
	for job, err := range q.Messages(ctx) {
		if err != nil {
			return err
		}
		testwait.Sleep(length)
		return job.Settle(ctx, nil)
	}
	return errors.New("the queue has delivered no job")
}
