package mq

import (
	"context"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// Cancel spares the handler that calls it (R44). The message's context identifies that handler on any goroutine. But
// the body of a loop over Messages naturally passes the loop's context, so the handler's own goroutine counts too.

// handlerSet finds the message that a goroutine is handling. The zero value is ready for use.
type handlerSet struct {
	mu    sync.Mutex
	slots map[handlerKey]*handlerSlot
}

// handlerKey includes the queue's name, since a handler may run a loop over another queue.
type handlerKey struct {
	goroutine uint64
	queue     string
}

// handlerSlot has the message that a goroutine was last handed, or nil. Only that goroutine uses the slot.
type handlerSlot struct{ lease *lease }

// join adds the calling goroutine, which is about to handle a queue's messages.
func (s *handlerSet) join(queue string) (_ *handlerSlot, leave func()) {
	key, slot := handlerKey{goid.Current(), queue}, new(handlerSlot)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.slots == nil {
		s.slots = map[handlerKey]*handlerSlot{}
	}
	s.slots[key] = slot

	return slot, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.slots, key)
	}
}

// latest returns the message of a queue that the calling goroutine was last handed, or nil.
func (s *handlerSet) latest(queue string) *lease {
	key := handlerKey{goid.Current(), queue}
	s.mu.Lock()
	defer s.mu.Unlock()
	if slot := s.slots[key]; slot != nil {
		return slot.lease
	}
	return nil
}

// handling returns the message of this queue whose running handler is the caller, or nil. A handler may still run after
// a time limit or a stop has ended its context.
func (q *Queue) handling(ctx context.Context) *lease {
	ofContext, _ := ctx.Value(leaseContextKey{}).(*lease)
	for _, l := range []*lease{ofContext, q.c.handlers.latest(q.cfg.Name)} {
		if l != nil && l.session.r.q.cfg.Name == q.cfg.Name && !l.ctx.isOver.Load() {
			return l
		}
	}
	return nil
}
