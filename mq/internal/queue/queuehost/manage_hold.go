package queuehost

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// A short job may send its successor and succeed before its receiver learns of its cancellation, and the successor may
// do the same. A client that meets such a chain asks for a "hold", during which the queue's partitions hand out
// nothing. It then cancels the running job, and finds the last successor waiting.

// holdMax ends a hold whose client has not come back.
const holdMax = 5 * time.Second

// holdForID begins or ends the hold of a cancellation by id.
func (t *task) holdForID(ctx context.Context, rights backend.Rights) {
	if t.highWatermark == 0 { // the log has never had a record
		t.part.Unfinished = false
		return
	}
	t.asGuest(ctx, rights, func(p *partition) {
		if t.q.Hold {
			p.beginHold(t.q.Selector)
		} else {
			p.endHold(t.q.Selector)
		}
		t.part.Unfinished = false
	})
}

// beginHold stops all deliveries until endHold, or for holdMax.
func (p *partition) beginHold(of queueadmin.Selector) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.holds == nil {
		p.mu.holds = map[queueadmin.Selector]*time.Timer{}
	}
	if p.mu.holds[of] == nil {
		p.mu.holds[of] = time.AfterFunc(holdMax, func() { p.endHold(of) })
	}
}

func (p *partition) endHold(of queueadmin.Selector) {
	p.mu.Lock()
	timer := p.mu.holds[of]
	delete(p.mu.holds, of)
	p.mu.Unlock()
	if timer != nil {
		timer.Stop()
		p.waitQueue.wakeAll()
	}
}
