package sicknode

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const clockTick = 50 * time.Millisecond

// clock counts the time in which this process got the processor. A ticker drops the ticks that nobody receives, so the
// clock stands still while the machine is suspended or too busy to run the test.
type clock struct{ ticks atomic.Int64 }

func (c *clock) run(ctx context.Context) {
	ticker := time.NewTicker(clockTick)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			c.ticks.Add(1)
		case <-ctx.Done():
			return
		}
	}
}

func (c *clock) now() time.Duration { return time.Duration(c.ticks.Load()) * clockTick }

// meter measures how long clients pause. It is safe for concurrent use.
type meter struct {
	clock *clock
	mu    sync.Mutex
	flows []*flow
}

// flow is one kind of operation of one workload on one partition, which must keep succeeding.
type flow struct {
	meter    *meter
	workload string
	name     string

	// Guarded by meter.mu.
	last    time.Duration // the time of the last success
	longest time.Duration // between two successes, since the meter's reset
	count   int           // of successes since the meter's mark
	err     error         // the last one since the meter's reset
}

func (m *meter) flow(workload, operation string, index int) *flow {
	m.mu.Lock()
	defer m.mu.Unlock()
	f := &flow{meter: m, workload: workload, name: fmt.Sprint(workload, " ", operation, " ", index), last: m.clock.now()}
	m.flows = append(m.flows, f)
	return f
}

// note records an operation's result.
func (f *flow) note(err error) {
	f.meter.mu.Lock()
	defer f.meter.mu.Unlock()
	if err != nil {
		f.err = err
		return
	}
	now := f.meter.clock.now()
	f.longest, f.last = max(f.longest, now-f.last), now
	f.count++
}

// reset forgets all pauses so far.
func (m *meter) reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, f := range m.flows {
		f.last, f.longest, f.err = m.clock.now(), 0, nil
	}
}

// mark begins a new count for waiting.
func (m *meter) mark() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, f := range m.flows {
		f.count = 0
	}
}

// waiting names the flows that have not succeeded twice since mark. The first success may have been under way by then.
func (m *meter) waiting() (names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, f := range m.flows {
		if f.count < 2 {
			names = append(names, f.name)
		}
	}
	return names
}

// pause is a flow's longest pause since the reset, one that still lasts included.
type pause struct {
	workload, flow string
	length         time.Duration
	lasts          bool
	err            error
}

func (p pause) String() string {
	text := fmt.Sprintf("%s: %v", p.flow, p.length)
	if p.lasts {
		text += " and it lasts"
	}
	if p.err != nil {
		text += fmt.Sprintf(" (last error: %v)", p.err)
	}
	return text
}

type pauses []pause

func (m *meter) pauses() (all pauses) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, f := range m.flows {
		current := m.clock.now() - f.last
		all = append(all, pause{f.workload, f.name, max(f.longest, current), current > f.longest, f.err})
	}
	return all
}

func (all pauses) over(limit time.Duration) (long []string) {
	for _, p := range all {
		if p.length > limit {
			long = append(long, p.String())
		}
	}
	return long
}

// String gives the longest pause, and that of each workload.
func (all pauses) String() string {
	var longest pause
	byWorkload := map[string]time.Duration{}
	for _, p := range all {
		if p.length > longest.length {
			longest = p
		}
		byWorkload[p.workload] = max(byWorkload[p.workload], p.length)
	}
	var parts []string
	for _, workload := range slices.Sorted(maps.Keys(byWorkload)) {
		parts = append(parts, fmt.Sprintf("%s %.1f", workload, byWorkload[workload].Seconds()))
	}
	return fmt.Sprintf("%.1f s at %s (%s)", longest.length.Seconds(), longest.flow, strings.Join(parts, ", "))
}

func TestMeterFindsPlantedPauses(t *testing.T) {
	m := meter{clock: new(clock)}
	pass := func(d time.Duration) { m.clock.ticks.Add(int64(d / clockTick)) }
	steady, paused, stuck := m.flow("records", "write", 0), m.flow("records", "write", 1), m.flow("queue", "send", 0)
	for second := range 20 {
		pass(time.Second)
		steady.note(nil)
		stuck.note(context.DeadlineExceeded)
		if second >= 15 {
			paused.note(nil)
		}
	}
	require.Equal(t, []string{
		"records write 1: 16s",
		"queue send 0: 20s and it lasts (last error: context deadline exceeded)",
	}, m.pauses().over(15*time.Second))
	require.Equal(t, "20.0 s at queue send 0 (queue 20.0, records 16.0)", m.pauses().String())
	require.Equal(t, []string{"queue send 0"}, m.waiting())

	m.mark()
	m.reset()
	steady.note(nil)
	require.Len(t, m.waiting(), 3)
	require.Empty(t, m.pauses().over(0))
}
