package coordinator_test

import (
	"log/slog"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
)

func TestTicksGoByNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ticks atomic.Int64
		c := coordinator.New(coordinator.Config[*counters]{New: newCounters, Ticked: func() { ticks.Add(1) }, Logger: slog.New(slog.DiscardHandler)})
		c.Start()
		defer c.Close()
		inASecond := func() time.Duration {
			synctest.Wait()
			ticks.Store(0)
			testwait.Sleep(time.Second)
			synctest.Wait()
			return time.Duration(ticks.Load())
		}
		require.Zero(t, inASecond(), "without shards")
		log := new(memoryLog)
		c.Lead(0, log.lead(1), 1)
		require.Equal(t, 1+time.Second/beat.IdlePeriod, inASecond())
		log.hold()
		ask(c.Shard(0), "a", 1)
		require.Equal(t, time.Second/coordinator.TickPeriod, inASecond(), "a request waits")
		log.release()
		require.Equal(t, 1+time.Second/beat.IdlePeriod, inASecond())
		testwait.Sleep(time.Second)
		require.EqualValues(t, 1, inASecond(), "nothing has happened for a while")
		c.TickSoon()
		require.Equal(t, 1+time.Second/beat.IdlePeriod, inASecond())
		c.Resign(0)
		require.EqualValues(t, 1, inASecond(), "Ticked learns that the shard has gone")
	})
}

// timed is a machine with one deadline.
type timed struct {
	*counters
	due  int64
	late chan int64
}

func (m *timed) Due() int64 { return m.due }

func (m *timed) Tick(now int64) {
	if now >= m.due {
		m.late <- now - m.due
		m.due = math.MaxInt64
	}
}

func TestDeadlineBetweenBeats(t *testing.T) {
	for after := int64(1000); after < 1100; after += 7 {
		synctest.Test(t, func(t *testing.T) {
			m := &timed{newCounters(), time.Now().UnixMilli() + after, make(chan int64, 1)}
			c := coordinator.New(coordinator.Config[*timed]{New: func() *timed { return m }, Logger: slog.New(slog.DiscardHandler)})
			c.Start()
			defer c.Close()
			c.Lead(0, new(memoryLog).lead(1), 1)
			require.Less(t, <-m.late, coordinator.TickPeriod.Milliseconds())
		})
	}
}
