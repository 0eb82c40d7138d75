// Package diskhealth holds what a server knows about its disk: whether writes fail or stall, and how much space is
// free. Nothing here waits for the disk for long, so health checks and metrics work while it hangs.
package diskhealth

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/stall"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The states of a disk, as zk.Stats names them.
const (
	OK      = "ok"
	Stalled = "stalled"
	Full    = "full"
	Failing = "failing"
)

var errStalled = errors.New("its disk has stalled")

// Condition is the state of one disk. The zero value is a healthy one. It is safe for concurrent use. Its setters load
// before they swap, so that the usual call, which changes nothing, writes no shared memory.
type Condition struct {
	failure atomic.Pointer[error]
	stalled atomic.Bool
}

// SetFailure records the result of a write, and reports whether the disk has begun or ceased to fail with it.
func (c *Condition) SetFailure(err error) (changed bool) {
	if err == nil {
		return c.failure.Load() != nil && c.failure.Swap(nil) != nil
	}
	return c.failure.Swap(new(err)) == nil
}

// SetStalled records whether a write is overdue, and reports whether the state has changed.
func (c *Condition) SetStalled(stalled bool) (changed bool) {
	return c.stalled.Load() != stalled && c.stalled.Swap(stalled) != stalled
}

// State returns the name of the state, and an error that describes it unless it is OK.
func (c *Condition) State() (string, error) {
	switch failure := c.failure.Load(); {
	case failure != nil && vfs.Exhausted(*failure) && !vfs.OutOfFiles(*failure):
		return Full, fmt.Errorf("its disk is full: %w", *failure)
	case failure != nil:
		return Failing, fmt.Errorf("its disk fails: %w", *failure)
	case c.stalled.Load():
		return Stalled, errStalled
	}
	return OK, nil
}

// watchdogTicks is the number of a Watchdog's ticks within its limit. One tick is not enough: a process that was paused
// wakes up with all its timers due.
const watchdogTicks = 4

// Watchdog ticks a stall.Detector for one goroutine's disk operations. It has no timer running while there are none.
type Watchdog struct {
	period time.Duration
	stuck  atomic.Value // a func()

	detector stall.Detector
	call     stall.Call
	ticking  atomic.Bool // a chain of ticks runs; only the goroutine that sets the flag starts one
}

// NewWatchdog returns a Watchdog that calls stuck, once and on a goroutine of its own, for each operation that takes
// longer than limit.
func NewWatchdog(limit time.Duration, stuck func()) *Watchdog {
	w := &Watchdog{period: limit / watchdogTicks}
	w.stuck.Store(stuck)
	return w
}

// Stop drops the function stuck. Through it, the timer of the last tick would keep a closed server in memory.
func (w *Watchdog) Stop() { w.stuck.Store(func() {}) }

// Enter begins an operation. One goroutine at a time calls Enter and Leave, and operations do not nest.
func (w *Watchdog) Enter() {
	w.call = w.detector.Begin()
	if !w.ticking.Load() && !w.ticking.Swap(true) {
		w.tick()
	}
}

// Leave ends the operation.
func (w *Watchdog) Leave() { w.call.End() }

// tick ages the operation in progress, and schedules the next tick. The chain of ticks ends when the disk is idle.
func (w *Watchdog) tick() {
	if w.detector.Idle() {
		w.ticking.Store(false)
		// An Enter just before the Store saw the flag set and started no chain, so this chain must go on for it.
		if w.detector.Idle() || w.ticking.Swap(true) {
			return
		}
	}

	age := w.detector.Tick() // of the operation in progress, in ticks
	time.AfterFunc(w.period, w.tick)
	if age == watchdogTicks {
		w.stuck.Load().(func())()
	}
}

// spaceWait is how long Space.Free waits for the file system.
const spaceWait = 100 * time.Millisecond

// Space asks for the free space of a server's directories. The zero value is ready, and safe for concurrent use.
type Space struct {
	mu     sync.Mutex
	asking chan struct{} // closed when the request in progress ends; nil: there is none
	free   int64
	known  bool
}

// Free returns the least free space of the directories that are not empty strings, in bytes, or -1 if it is unknown. If
// the file system does not respond, it returns the last value; one goroutine then stays until it does.
func (s *Space) Free(fsys vfs.FS, dirs ...string) int64 {
	s.mu.Lock()
	if s.asking == nil {
		s.asking = make(chan struct{})
		go s.ask(fsys, dirs)
	}
	asking := s.asking
	s.mu.Unlock()
	select {
	case <-asking:
	case <-time.After(spaceWait):
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known {
		return -1
	}
	return s.free
}

func (s *Space) ask(fsys vfs.FS, dirs []string) {
	var least int64
	var known bool
	for _, dir := range dirs {
		if dir == "" {
			continue
		}
		_, free, err := vfs.Space(fsys, dir)
		if err != nil {
			continue
		}
		if !known || free < least {
			least = free
			known = true
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.asking)
	s.asking = nil
	s.free = least
	s.known = known
}
