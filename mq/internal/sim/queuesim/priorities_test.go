package queuesim

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// priorities is one receiver of three levels, each a queue with its own faults and checks. It is slower than the
// senders, so that backlogs form.
type priorities struct {
	*world
	turns  share.Turns
	levels [3]level
}

type level struct {
	q     *queue
	ready []func()
	// passed counts the turns of higher levels while this one had a message, and credit its own since it was last
	// overtaken.
	passed, credit int
}

func newPriorities(w *world) *priorities {
	p := &priorities{world: w}
	for i := range p.levels {
		l := &p.levels[i]
		l.q = newQueue(w, func(handle func()) { l.ready = append(l.ready, handle) })
	}
	w.every(8*time.Millisecond, p.serve)
	return p
}

func (p *priorities) elect() { p.levels[p.rng.IntN(len(p.levels))].q.elect() }

func (p *priorities) serve() {
	var ready, expected uint
	for i, l := range p.levels {
		if len(l.ready) > 0 {
			ready |= 1 << i
		} else if p.drawFault(0.3) {
			expected |= 1 << i
		}
	}
	next, ok := p.turns.Next(ready, expected)
	if !ok {
		if ready != 0 {
			p.assert(expected > ready&-ready, "the receiver idles with levels %b ready and %b expected", ready, expected)
			p.engine.Mark("waited for urgent")
		}
		return
	}
	for i := range p.levels {
		switch l := &p.levels[i]; {
		case i == next:
			l.ready[0]()
			l.ready, l.passed, l.credit = l.ready[1:], 0, l.credit+1
		case i > next && (ready|expected)>>i&1 != 0:
			p.assert(l.credit >= 8, "level %d is overtaken after %d turns", i, l.credit)
			p.engine.Mark("turn left")
			l.credit = 0
		case i < next && len(l.ready) > 0:
			l.passed++
			p.assert(l.passed < []int{81, 17}[i], "level %d starves", i) // the middle one may leave its turn too
		}
	}
}

func (p *priorities) final() {
	for _, l := range p.levels {
		l.q.final()
	}
}
