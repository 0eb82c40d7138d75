package pause

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/beat"
)

// frozenClock returns a Clock whose timer is due in a second and never fires, so that a sleep is a pause.
func frozenClock(alone bool) *Clock {
	c := &Clock{origin: time.Now()}
	c.SetAlone(alone)
	c.expect(time.Second)
	return c
}

func TestPauseCountsOnlyTowardsOtherProcesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for alone, want := range map[bool]time.Duration{true: grain, false: time.Minute} {
			c := frozenClock(alone)
			began := c.Now()
			time.Sleep(time.Minute)
			require.Equal(t, want, c.Since(began))
		}
	})
}

func TestLateTimerOfABusyProcessIsNoPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := frozenClock(true)
		for range 20 {
			time.Sleep(tolerance)
			require.Zero(t, c.Paused())
		}
	})
}

func TestVirtualTimeAndIdleModeAreNoPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, pace := range []*beat.Pace{nil, beat.NewPace()} {
			c := Start(t.Name(), pace, slog.New(slog.DiscardHandler))
			c.SetAlone(true)
			require.Same(t, c, Find(t.Name()))
			time.Sleep(time.Hour)
			pace.Wake()
			time.Sleep(time.Hour)

			c.Close()
			time.Sleep(time.Hour)
			require.Zero(t, c.Paused())
			require.Nil(t, Find(t.Name()))
		}
	})
}

func TestTimeoutLeavesAPauseOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := frozenClock(true)
		cause := errors.New("too slow")
		ctx, cancel := c.WithTimeoutCause(t.Context(), time.Minute, cause)
		defer cancel()
		child, cancelChild := context.WithCancel(ctx)
		defer cancelChild()

		time.Sleep(time.Minute)
		c.expect(never)
		deadline, _ := ctx.Deadline()
		require.Equal(t, time.Minute-grain, time.Until(deadline))

		<-child.Done()
		require.Zero(t, time.Until(deadline))
		for _, ended := range []context.Context{ctx, child} {
			require.Equal(t, context.DeadlineExceeded, ended.Err())
			require.Equal(t, cause, context.Cause(ended))
		}
	})
}

func TestCallersContextCountsAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		parent, cancelParent := context.WithTimeout(t.Context(), time.Minute)
		defer cancelParent()
		ctx, cancel := frozenClock(true).WithTimeout(parent, 40*time.Second)
		defer cancel()

		<-ctx.Done()
		require.Equal(t, time.Minute, time.Since(began))
	})
}
