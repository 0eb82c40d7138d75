package api

import (
	"sync"
	"time"
)

// parking is where the request of a follower's session waits, without a goroutine. The goroutine that takes the request out owns it.
type parking struct {
	mu    sync.Mutex
	op    *sessionFetch
	woken bool        // while op was nil: its owner is to look again
	timer *time.Timer // wakes it
}

// park leaves a request for at most d. It reports false, and the request stays the caller's, if it was woken meanwhile.
func (p *parking) park(op *sessionFetch, d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.woken {
		p.woken = false
		return false
	}
	if p.op = op; p.timer == nil {
		p.timer = time.AfterFunc(d, p.wake)
	} else {
		p.timer.Reset(d)
	}
	return true
}

// unpark returns the request that waits, or nil.
func (p *parking) unpark() *sessionFetch {
	p.mu.Lock()
	defer p.mu.Unlock()
	op := p.op
	p.op, p.woken = nil, op == nil
	return op
}

// wake has the request look again, on a goroutine of its connection. It never blocks.
func (p *parking) wake() {
	if op := p.unpark(); op != nil {
		op.cl.inline = true
		op.cl.c.poll(op.run)
	}
}

// close ends the timer. No request waits.
func (p *parking) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer != nil {
		p.timer.Stop()
	}
}

// Serve is w.Wake, but a follower that waits is answered on the calling goroutine, which must hold no lock. It may read logs, and never
// waits for a connection.
func Serve(w Watcher) {
	q, ok := w.(*question)
	if !ok {
		w.Wake()
		return
	}
	q.of.note(q, true)
	if op := q.of.parking.unpark(); op != nil {
		op.cl.inline, op.cl.prompt = false, true
		op.run()
	}
}

// run answers if there is something to say, or no more time; else it parks the request.
func (op *sessionFetch) run() {
	for {
		left := time.Until(op.until)
		if op.try(left <= 0) {
			return
		}
		if len(op.joining) > 0 {
			left = min(left, time.Until(op.joinAt))
		}
		if op.parking.park(op, left) {
			return
		}
	}
}

// cut has it answer now.
func (op *sessionFetch) cut() {
	op.cutShort.Store(true)
	op.parking.wake()
}
