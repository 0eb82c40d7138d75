// Package stall detects calls to a disk that do not return. ZooKeeper servers and brokers both use it.
//
// Reading a clock for each call would be slow, and would blame the disk for a pause of the whole process. So time is
// counted in the ticks of an observer. A call counts itself in the current one of two rounds. A tick begins the next
// round only if all calls of the previous round have ended, so the age of the round tells how long one has been
// waiting.
package stall

import (
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// Detector measures for how long calls have been outstanding. The zero value is ready. Only one goroutine at a time may
// call Tick; the other methods are safe for concurrent use.
type Detector struct {
	// Begun rings at each Begin, for an observer that does not tick while the detector is Idle.
	Begun wake.Alarm

	round atomic.Uint32
	open  [2]atomic.Int32
	age   int // ticks since the round began
}

// Call is an outstanding call.
type Call struct{ open *atomic.Int32 }

// Begin records the beginning of a call.
func (d *Detector) Begin() Call {
	open := &d.open[d.round.Load()%2]
	open.Add(1)
	d.Begun.Ring()
	return Call{open}
}

// End records that the call has returned.
func (c Call) End() { c.open.Add(-1) }

// Idle reports whether no call is outstanding.
func (d *Detector) Idle() bool { return d.open[0].Load()+d.open[1].Load() == 0 }

// Tick returns a lower bound of the age of the oldest outstanding call, in ticks.
func (d *Detector) Tick() int {
	d.age++
	if d.open[(d.round.Load()+1)%2].Load() == 0 {
		d.round.Add(1)
		d.age = 0
	}
	return d.age
}
