//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// kind says how a job behaves. It is the job's subject.
type kind string

const (
	healthy   kind = "healthy"
	failing   kind = "failing"   // fails slowly until the cure
	waiting   kind = "waiting"   // asks for a retry at the cure
	postponed kind = "postponed" // postpones itself until the cure
	reminder  kind = "reminder"  // is delayed until the cure
	stuck     kind = "stuck"     // has the key whose jobs fail until the cure
	crashing  kind = "crashing"  // ends its process
	report    kind = "report"    // runs for reportRun, on weekWorkerHost
	long      kind = "long"      // runs for longRun, on outsideHost
)

const (
	slowFailure = 10 * time.Second
	reportRun   = 25 * time.Second
	longRun     = 3 * time.Minute
)

var errHostDown = errors.New("the host is down")

// job is what has happened to one job.
type job struct {
	id         string
	kind       kind
	starts     int
	sent, done time.Time
}

// ledger runs the jobs, and records their fates. It is safe for concurrent use.
type ledger struct {
	cure time.Time
	// crashed gets a process that has met a crashing job.
	crashed chan *process

	mu   sync.Mutex
	jobs map[string]*job
}

// newJobs returns n messages, which the caller must send.
func (l *ledger) newJobs(k kind, n int) (messages []*mq.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range n {
		id := fmt.Sprint(len(l.jobs))
		l.jobs[id] = &job{id: id, kind: k, sent: time.Now()}
		m := &mq.Message{ID: id, Key: []byte(id), Subject: string(k)}
		if k == stuck {
			m.Key = []byte(stuck)
		}
		if k == reminder {
			m.DeliverAt = l.cure
		}
		messages = append(messages, m)
	}
	return messages
}

// ofKind returns copies of the jobs of one kind.
func (l *ledger) ofKind(k kind) (jobs []job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, j := range l.jobs {
		if j.kind == k {
			jobs = append(jobs, *j)
		}
	}
	return jobs
}

// handler returns the handler of a process.
func (l *ledger) handler(p *process) func(context.Context, *mq.Message) error {
	return func(ctx context.Context, m *mq.Message) error {
		if err := p.life.Err(); err != nil {
			return err
		}
		l.mu.Lock()
		j := l.jobs[m.ID]
		j.starts++
		l.mu.Unlock()

		if err := l.run(ctx, p, j.kind); err != nil {
			return err
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		if j.done.IsZero() {
			j.done = time.Now()
		}
		return nil
	}
}

func (l *ledger) run(ctx context.Context, p *process, k kind) error {
	if k == crashing {
		l.crashed <- p
		<-p.life.Done()
		return p.life.Err()
	}
	if k == long {
		return retry.Sleep(ctx, longRun)
	}
	if k == report {
		return retry.Sleep(ctx, reportRun)
	}

	untilCure := time.Until(l.cure)
	if untilCure <= 0 {
		return nil
	}
	switch k {
	case failing:
		return errors.Join(errHostDown, retry.Sleep(ctx, slowFailure))
	case waiting:
		return mq.RetryAfter(untilCure, errHostDown)
	case postponed:
		return mq.Postpone(untilCure)
	case stuck:
		return errHostDown
	}
	return nil
}
