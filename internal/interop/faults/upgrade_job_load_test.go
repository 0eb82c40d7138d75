package faults

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// jobLoad sends numbered jobs to a queue, and counts their runs.
type jobLoad struct {
	queue *mq.Queue

	mu   sync.Mutex
	sent int
	runs map[string]int
}

// send sends up to 200 jobs a second, until stop is closed. Every tenth is delayed.
func (l *jobLoad) send(ctx context.Context, stop <-chan struct{}) error {
	ticks := time.Tick(5 * time.Millisecond)
	for n := 0; ; n++ {
		select {
		case <-stop:
			return nil
		case <-ticks:
		}
		job := &mq.Message{Subject: strconv.Itoa(n)}
		if n%10 == 0 {
			job.Delay = time.Second
		}
		if err := l.queue.Send(ctx, job); err != nil {
			return err
		}
		l.mu.Lock()
		l.sent++
		l.mu.Unlock()
	}
}

func (l *jobLoad) handle(_ context.Context, job *mq.Message) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runs[job.Subject]++
	return nil
}

func (l *jobLoad) counts() (sent, done, repeats int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, runs := range l.runs {
		repeats += runs - 1
	}
	return l.sent, len(l.runs), repeats
}

// jobsPerStep is how many jobs each queue finishes between two restarts.
const jobsPerStep = 200

// upgradeUnderJobs replaces the brokers one by one, and one of them back, while enough queues work to share syncs.
func upgradeUnderJobs(t *testing.T, old, now build) {
	c := startBrokers(t, old)
	client := c.Connect(t)
	var senders, receivers sync.WaitGroup
	defer receivers.Wait()
	defer senders.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	report := func(err error) {
		if err != nil {
			t.Error(err)
		}
	}

	stop := make(chan struct{})
	var loads []*jobLoad
	for _, name := range []string{"mail", "reports", "imports", "builds"} {
		queue, err := client.NewQueue(mq.JobQueue(name))
		require.NoError(t, err)
		require.NoError(t, queue.Declare(ctx))
		load := &jobLoad{queue: queue, runs: map[string]int{}}
		loads = append(loads, load)
		senders.Go(func() { report(load.send(ctx, stop)) })
		receivers.Go(func() { report(queue.Receive(ctx, load.handle)) })
	}

	c.rollWithStepBack(old, now, func() { awaitJobs(t, loads, jobsPerStep) })
	close(stop)
	senders.Wait()
	awaitJobs(t, loads, 0)

	for _, load := range loads {
		sent, _, repeats := load.counts()
		t.Logf("%d jobs, %d repeated runs", sent, repeats)
		require.Less(t, repeats, jobsPerStep/10, "only the jobs in flight at a restart may run again")
	}
}

// rollWithStepBack replaces the brokers one by one, and one of them back. It calls settle first, and after each
// restart.
func (c *brokerCluster) rollWithStepBack(old, now build, settle func()) {
	settle()
	for _, step := range []struct {
		member int
		to     build
	}{{0, now}, {1, now}, {0, old}, {2, now}, {0, now}} {
		c.members[step.member].Stop(c.t)
		c.start(step.to, c.members[step.member])
		settle()
	}
}

// awaitJobs waits until each queue has run as many different jobs as it was sent so far, and more.
func awaitJobs(t *testing.T, loads []*jobLoad, more int) {
	t.Helper()
	targets := map[*jobLoad]int{}
	for _, load := range loads {
		sent, _, _ := load.counts()
		targets[load] = sent + more
	}
	for load, target := range targets {
		harness.Eventually(t, "the jobs have run", func() bool {
			_, done, _ := load.counts()
			return done >= target
		})
	}
}
