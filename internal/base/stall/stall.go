// Package stall detects calls to a disk that do not return. ZooKeeper servers and brokers both use it.
//
// Reading a clock for each call would be slow, and would blame the disk for a pause of the whole process. So time is
// counted in the ticks of an observer. Each call joins the current generation, and two counters hold the outstanding
// calls of that generation and of the previous one. A tick begins a new generation only if all calls of the previous
// one have returned. So the age of the current generation is a lower bound of the oldest call's age.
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

	generation  atomic.Uint32
	outstanding [2]atomic.Int32
	age         int // ticks since the generation began
}

// Call is an outstanding call.
type Call struct{ outstanding *atomic.Int32 }

// Begin records the beginning of a call.
func (d *Detector) Begin() Call {
	open := &d.outstanding[d.generation.Load()%2]
	open.Add(1)
	d.Begun.Ring()
	return Call{open}
}

// End records that the call has returned.
func (c Call) End() { c.outstanding.Add(-1) }

// Idle reports whether no call is outstanding.
func (d *Detector) Idle() bool { return d.outstanding[0].Load()+d.outstanding[1].Load() == 0 }

// Tick returns a lower bound of the age of the oldest outstanding call, in ticks.
func (d *Detector) Tick() int {
	d.age++
	if d.outstanding[(d.generation.Load()+1)%2].Load() == 0 {
		d.generation.Add(1)
		d.age = 0
	}
	return d.age
}
