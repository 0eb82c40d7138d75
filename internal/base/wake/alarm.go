package wake

import "sync/atomic"

// Alarm wakes a goroutine at the next of many frequent events, and only if that goroutine has asked for it. All other
// events cost one atomic load. The zero value is not armed. An Alarm is safe for concurrent use.
type Alarm struct {
	sleeper atomic.Pointer[chan<- struct{}]
}

// Arm makes the next Ring call Up(c). To miss no event, the caller arms the alarm first, and then checks for work.
func (a *Alarm) Arm(c chan<- struct{}) { a.sleeper.Store(&c) }

// Ring reports an event, and disarms the alarm.
func (a *Alarm) Ring() {
	if a.sleeper.Load() == nil {
		return
	}
	if c := a.sleeper.Swap(nil); c != nil {
		Up(*c)
	}
}
