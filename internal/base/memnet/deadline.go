package memnet

import "time"

// deadline is a read or write deadline of one direction of a connection. The half's mutex guards its fields. A timer
// may fire although it was just replaced, so each timer checks that generation is still its own.
type deadline struct {
	half       *halfConn
	expired    *bool // the half's readExpired or writeExpired
	timer      *time.Timer
	generation uint64
	at         time.Time // when timer fires
}

func (d *deadline) set(t time.Time) {
	h := d.half
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.timer != nil {
		if t.Equal(d.at) && time.Until(t) > 0 {
			return
		}
		d.timer.Stop()
		d.timer = nil
	}

	d.generation++
	*d.expired = false
	if !t.IsZero() {
		wait := time.Until(t)
		if wait <= 0 {
			*d.expired = true
		} else {
			generation := d.generation
			d.at = t
			d.timer = time.AfterFunc(wait, func() { d.expire(generation) })
		}
	}
	h.changedLocked()
}

func (d *deadline) expire(generation uint64) {
	d.half.mu.Lock()
	defer d.half.mu.Unlock()
	if d.generation == generation {
		*d.expired = true
		d.half.changedLocked()
	}
}

// stopLocked ends the timer of a closed end.
func (d *deadline) stopLocked() {
	d.generation++
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}
