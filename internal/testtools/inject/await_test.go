package inject

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/beat"
)

func TestAwaitInVirtualTime(t *testing.T) {
	const due, patience = 5 * time.Hour, 24 * time.Hour
	for name, c := range map[string]struct {
		signal func(*beat.Pace)
		latest time.Duration
	}{
		"write":     {(*beat.Pace).Wrote, due + RequestPeriod},
		"activity":  {(*beat.Pace).Wake, due + RequestPeriod},
		"no signal": {func(*beat.Pace) {}, patience},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				pace := beat.NewPace()
				time.AfterFunc(due, func() { c.signal(pace) })

				began := time.Now()
				checks := 0
				require.NoError(t, Await(ctx, pace, RequestPeriod, func() error {
					checks++
					pace.Wake() // as a request does
					if time.Since(began) < due {
						return errors.New("not yet")
					}
					return nil
				}))
				require.LessOrEqual(t, time.Since(began), c.latest)
				require.Less(t, checks, 20)
			})
		})
	}
}
