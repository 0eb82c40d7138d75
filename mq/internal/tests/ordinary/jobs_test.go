//go:build integration

package ordinary_test

import (
	"context"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

const jobBytes = 200

// serveQueues returns a service that spreads jobs over some queues, each with eight handlers in each process.
func serveQueues(count int, jobTakes time.Duration) func(*day, *process) func(unit) error {
	return func(d *day, p *process) func(unit) error {
		queues := make([]*mq.Queue, count)
		for i := range queues {
			cfg := mq.JobQueue(fmt.Sprint("jobs-", i))
			cfg.Concurrency = 8
			queues[i] = must(p.client.NewQueue(cfg))(d)
			// A queue's first job creates its files, which is no part of a steady day.
			if !d.restarting.Load() {
				d.background.Go(func() { d.expectSuccess(queues[i].Send(d.Context(), &mq.Message{Value: make(unit, 8)})) })
			}
			d.run(func() error {
				return queues[i].Receive(d.Context(), func(_ context.Context, job *mq.Message) error {
					testwait.Sleep(jobTakes)
					d.done(job.Value)
					return nil
				})
			})
		}
		return func(u unit) error { return queues[u.number()%uint64(count)].Send(d.Context(), &mq.Message{Value: u}) }
	}
}

func shortJobs() load {
	return load{
		name:  "short jobs",
		serve: serveQueues(1, 0),
		offer: func(d *day) { d.offerSteadily(50, 20*time.Second, jobBytes) },
	}
}

// Jobs of 20 s keep half of the handlers busy, and end within the time that a process has to stop.
func longJobs() load {
	return load{
		name:  "long jobs",
		serve: serveQueues(1, 20*time.Second),
		offer: func(d *day) { d.offerSteadily(0.5, 90*time.Second, jobBytes) },

		warnings: warningCounts{"Shutdown waits for unfinished work": len(hosts)},
	}
}

func aDozenBusyQueues() load {
	return load{
		name:  "a dozen busy queues",
		serve: serveQueues(12, 0),
		offer: func(d *day) { d.offerSteadily(3000, 2*time.Second, jobBytes) },
	}
}

func fiftyQueues() load {
	return load{
		name:  "fifty queues",
		serve: serveQueues(50, 0),
		offer: func(d *day) { d.offerSteadily(100, 15*time.Second, jobBytes) },
	}
}
