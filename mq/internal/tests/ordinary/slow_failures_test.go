//go:build integration

package ordinary_test

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// Some jobs call a host that hangs, so each of their attempts takes the whole HandlerTimeout, and retries are due all
// the time. Beside them comes a stream of healthy jobs that needs two of the eight handlers. If the healthy jobs ran
// more slowly than they come, their wait would grow with the length of the day.
func jobsBesideSlowFailures() load {
	const handlers, hanging = 8, 24
	cfg := mq.JobQueue("hooks")
	cfg.Concurrency = handlers
	cfg.HandlerTimeout = time.Minute
	var recovered atomic.Bool

	return load{
		name:     "jobs beside slow failures",
		warnings: warningCounts{"a message keeps failing": 10},
		prepare: func(d *day, client *mq.Client) {
			hooks := must(client.NewQueue(cfg))(d)
			for range hanging {
				require.NoError(d, hooks.Send(d.Context(), &mq.Message{Subject: "hangs"}))
			}
		},
		serve: func(d *day, p *process) func(unit) error {
			hooks := must(p.client.NewQueue(cfg))(d)
			d.run(func() error {
				return hooks.Receive(d.Context(), func(ctx context.Context, job *mq.Message) error {
					if job.Subject == "hangs" && recovered.Load() {
						return nil
					}
					if job.Subject == "hangs" {
						<-ctx.Done()
						return ctx.Err()
					}
					testwait.Sleep(time.Second)
					d.done(job.Value)
					return nil
				})
			})
			return func(u unit) error { return hooks.Send(d.Context(), &mq.Message{Value: u}) }
		},
		offer: func(d *day) {
			// The first attempts are new jobs too, so the healthy ones would wait behind them.
			testwait.Sleep(2 * hanging / handlers * cfg.HandlerTimeout)
			d.offerSteadily(2, 6*time.Minute, jobBytes)
		},
		check: func(d *day) { // the host recovers, so that all jobs finish and can be deleted
			recovered.Store(true)
			testwait.Sleep(cfg.HandlerTimeout + time.Second)
			hooks := must(d.running()[0].client.NewQueue(cfg))(d)
			must(hooks.RetryAllNow(d.Context()))(d)
		},
	}
}
