//go:build integration

package ordinary_test

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/recipes"
)

// HTTP handlers get five times as many requests as a rate limiter allows. Each makes a limiter of its own, waits for
// 100 ms, and then refuses its request. A unit is done when it has been served or refused.
func overloadedLimiter() load {
	const (
		interval = 500 * time.Millisecond
		patience = 100 * time.Millisecond
		span     = 40 * time.Second
		slots    = int64(span / interval)
	)
	var served atomic.Int64

	return load{
		name: "an overloaded limiter",
		serve: func(d *day, p *process) func(unit) error {
			session := recipes.NewSharedSession(p.connectZookeeper)
			p.beforeStop = append(p.beforeStop, func() { session.Close() })
			return func(u unit) error {
				request, cancel := context.WithTimeout(d.Context(), patience)
				defer cancel()
				err := recipes.NewRateLimiter(session, "/limits/search", interval).Wait(request)
				if err != nil && !errors.Is(err, context.DeadlineExceeded) {
					return err
				}

				if err == nil {
					served.Add(1)
				}
				d.done(u)
				return nil
			}
		},
		offer: func(d *day) { d.offerSteadily(5/interval.Seconds(), span, 0) },
		check: func(d *day) {
			d.Logf("%d of %d slots were used", served.Load(), slots)
			require.GreaterOrEqual(d, served.Load(), slots*7/10, "most of the rate passes")
			require.LessOrEqual(d, served.Load(), slots+1, "no more than the rate passes")
		},
	}
}
