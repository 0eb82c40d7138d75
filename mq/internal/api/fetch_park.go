package api

import (
	"sync"
	"time"
)

// parking is where a Fetch request waits, without a goroutine. The goroutine that takes the request out owns it.
type parking struct {
	mu    sync.Mutex
	op    resumable
	woken bool        // while op was nil: its owner is to look again
	timer *time.Timer // wakes it
}

// resumable is a request that can be parked.
type resumable interface {
	// resume has it look again, on a goroutine of its connection. It never blocks.
	resume()
}

// forget drops a wake that came for an earlier request. The caller looks afterwards.
func (p *parking) forget() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.woken = false
}

// park leaves a request for at most d. It reports false, and the request stays the caller's, if it was woken meanwhile.
func (p *parking) park(op resumable, d time.Duration) bool {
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
func (p *parking) unpark() resumable {
	p.mu.Lock()
	defer p.mu.Unlock()
	op := p.op
	p.op, p.woken = nil, op == nil
	return op
}

// wake resumes the request. It never blocks.
func (p *parking) wake() {
	if op := p.unpark(); op != nil {
		op.resume()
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
