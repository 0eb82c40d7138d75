package api

import (
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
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

var _ backend.InlineWatcher = (*question)(nil)

// Serve implements backend.InlineWatcher.
func (q *question) Serve() {
	q.of.note(q, true)
	if op, ok := q.of.parking.unpark().(*sessionFetch); ok {
		op.cl.inline, op.cl.prompt = false, true
		op.run()
	}
}

func (op *sessionFetch) resume() {
	op.cl.inline = true
	op.cl.c.poll(op.run)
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
