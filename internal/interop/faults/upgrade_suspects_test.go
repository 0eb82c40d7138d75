package faults

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// buildWorker builds testdata/upgrade/worker with the module in root.
func buildWorker(t *testing.T, root string) string {
	return buildClient(t, root, "worker")
}

// buildClient builds a program of testdata/upgrade with the module in root.
func buildClient(t *testing.T, root, name string) string {
	source, err := filepath.Abs(filepath.Join("testdata", "upgrade", name, "main.go"))
	require.NoError(t, err)
	return harness.Build(t, root, name, source)
}

// suspect is a job queue with a single job, whose workers are killed while they run it.
type suspect struct {
	t       *testing.T
	seeds   []string
	name    string
	queue   *mq.Queue
	crashes int
	// hurried lets awaitStart end a wait. That clears the count of crashes, so it is off until the count is reached.
	hurried bool
}

// newSuspects returns jobs that have crashed one to four workers.
func newSuspects(t *testing.T, c *brokerCluster, group, worker string) (suspects []*suspect) {
	for crashes := 1; crashes <= 4; crashes++ {
		suspects = append(suspects, newSuspect(t, c, fmt.Sprint(group, "-", crashes), worker, crashes))
	}
	return suspects
}

func newSuspect(t *testing.T, c *brokerCluster, name, worker string, crashes int) *suspect {
	queue, err := c.Connect(t).NewQueue(mq.JobQueue(name))
	require.NoError(t, err)
	require.NoError(t, queue.Send(harness.Context(t), &mq.Message{ID: "suspect"}))

	s := &suspect{t: t, seeds: c.Seeds, name: name, queue: queue}
	for range crashes {
		s.kill(s.begin(worker))
	}
	s.hurried = true
	return s
}

func (s *suspect) launch(worker string, flags ...string) *harness.Program {
	args := append([]string{"-seeds", strings.Join(s.seeds, ","), "-queue", s.name}, flags...)
	return harness.StartProgram(s.t, filepath.Join(s.t.TempDir(), "log"), worker, args...)
}

// awaitStart waits until a worker has started the job. It sits out a wait of seconds, and may end a longer one.
func (s *suspect) awaitStart(p *harness.Program) {
	testwait.Within(s.t, harness.ProgramPatience, "the job of "+s.name+" starts", func() bool {
		if s.hurried && s.crashes > 2 {
			_, _ = s.queue.RetryAllNow(s.t.Context()) // the next poll tries again
		}
		return strings.Contains(p.Said(), "the job has started")
	})
}

// begin returns a worker that runs the job until it is killed.
func (s *suspect) begin(worker string) *harness.Program {
	p := s.launch(worker, "-hang")
	s.awaitStart(p)
	return p
}

func (s *suspect) kill(p *harness.Program) {
	p.Kill()
	s.crashes++
}

// finish has a worker run the job, and requires that it leaves no dead letter.
func (s *suspect) finish(worker string) {
	p := s.launch(worker)
	defer p.Kill()
	s.awaitStart(p)
	testwait.Within(s.t, harness.ProgramPatience, "the job of "+s.name+" is done", func() bool {
		info, err := s.queue.Info(s.t.Context())
		return err == nil && info.Err == nil && info.Ready+info.Locked+info.Retrying+info.Dead == 0
	})
}

// requireWaiting requires that the job waits while a worker runs, and that Find names all its crashes.
func (s *suspect) requireWaiting(ctx context.Context, worker string) {
	defer s.launch(worker).Kill()
	reason := fmt.Sprintf("during %d crashes", s.crashes)
	testwait.Within(s.t, harness.ProgramPatience, "the job of "+s.name+" was in flight "+reason, func() bool {
		for m, err := range s.queue.Find(ctx, "suspect") {
			return err == nil && m.State == mq.StateRetrying && strings.Contains(m.Reason, reason)
		}
		return false
	})
}
