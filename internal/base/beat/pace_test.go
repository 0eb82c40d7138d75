package beat

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, began := NewPace(), time.Now()
		tick := p.New(IdlePeriod)
		ticks := func(d time.Duration) (n int) {
			for end := time.After(d - time.Millisecond); ; n++ {
				select {
				case <-tick.C:
					tick.Again()
				case <-end:
					time.Sleep(time.Millisecond)
					return n
				}
			}
		}
		require.Equal(t, int(AwakeFor/IdlePeriod)-1, ticks(AwakeFor))
		require.InDelta(t, 500, ticks(24*time.Hour-time.Since(began)), 50)
		ticks(time.Second)
		p.Wake()
		require.InDelta(t, 10, ticks(time.Second), 1)
		p.Hold(true)
		require.InDelta(t, 6000, ticks(10*time.Minute), 1)
		require.False(t, p.WaitWhileIdle(t.Context()))

		p.Hold(false)
		time.Sleep(24 * time.Hour)
		began = time.Now()
		bounded := time.NewTimer(time.Hour)
		require.True(t, p.ResetWithin(bounded, IdlePeriod, time.Minute))
		require.Equal(t, time.Minute, (<-bounded.C).Sub(began))
		time.AfterFunc(time.Second, p.Wake)
		require.True(t, p.WaitWhileIdle(t.Context()))
		require.Equal(t, time.Minute+time.Second, time.Since(began))
	})
}

func TestPaceWokenBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPace()
		p.WakeBriefly()
		time.Sleep(AwakeFor - time.Millisecond)
		require.False(t, p.Idle(), "the longer time stays")
		require.False(t, p.Resting())

		time.Sleep(24 * time.Hour)
		written := p.NextWrite()
		p.WroteProgress()
		<-written
		require.False(t, p.Idle())
		require.True(t, p.Resting())
		time.Sleep(awakeBriefly)
		ticks := 0
		for began := time.Now(); time.Since(began) < 10*time.Minute; ticks++ {
			require.True(t, p.WaitWhileIdle(t.Context()))
		}
		require.InDelta(t, 18, ticks, 4)
	})
}
