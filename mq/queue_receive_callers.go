package mq

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// Cancel spares the handler that calls it (R44). The message's context identifies that handler on any goroutine. But
// the body of a loop over Messages naturally passes the loop's context, so the handler's own goroutine counts too.
//
// Such a body may also call Cancel instead of Settle. Its cancellation therefore waits for the end of the body.

// deferredCancelTimeout bounds that cancellation, which must not depend on the loop's context.
const deferredCancelTimeout = 10 * time.Second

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

// handlerSlot is used only by its goroutine.
type handlerSlot struct {
	lease     *lease // the message that the goroutine was last handed, or nil
	isBody    bool   // the goroutine runs a loop over Messages
	cancelled bool   // that loop's body has cancelled the message
}

// join adds the calling goroutine, which is about to handle a queue's messages.
func (s *handlerSet) join(queue string) (_ *handlerSlot, leave func()) {
	key, slot := handlerKey{goid.Current(), queue}, new(handlerSlot)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.slots == nil {
		s.slots = map[handlerKey]*handlerSlot{}
	}
	outer := s.slots[key] // of a handler that runs this loop
	s.slots[key] = slot

	return slot, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.slots, key)
		if outer != nil {
			s.slots[key] = outer
		}
	}
}

// current returns the slot of the calling goroutine for a queue, or nil.
func (s *handlerSet) current(queue string) *handlerSlot {
	key := handlerKey{goid.Current(), queue}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.slots[key]
}

// spareCaller returns refs without the message of the handler that calls Cancel. deferred is 1 if a loop's body has
// thereby cancelled its message, and otherwise 0.
func (q *Queue) spareCaller(ctx context.Context, refs []string) (others []string, deferred int) {
	others = slices.Clone(refs)
	remove := func(l *lease) bool {
		// A handler may still run after a time limit or a stop has ended its context.
		if l == nil || l.session.r.q.cfg.Name != q.cfg.Name || l.ctx.isOver.Load() {
			return false
		}
		ref, before := l.ref(), len(others)
		others = slices.DeleteFunc(others, func(other string) bool { return other == ref })
		return len(others) < before
	}

	ofContext, _ := ctx.Value(leaseContextKey{}).(*lease)
	remove(ofContext)
	slot := q.c.handlers.current(q.cfg.Name)
	if slot == nil {
		return others, 0
	}
	removed := remove(slot.lease)
	if !removed || !slot.isBody || slot.cancelled {
		return others, 0
	}
	slot.cancelled = true
	return others, 1
}

func (l *lease) ref() string { return l.session.member.topic + ":" + refOf(l.Index, l.Offset) }

// endBody is called after each body of a loop over Messages. It carries out the body's cancellation of its message,
// unless the body has settled that message since.
func (s *handlerSlot) endBody() {
	l, cancelled := s.lease, s.cancelled
	s.lease = nil
	s.cancelled = false
	if !cancelled {
		return
	}

	r := l.session.r
	r.lock()
	unsettled := l.HandedOut()
	r.unlock()
	if !unsettled {
		return
	}
	ctx, cancel := context.WithTimeout(r.netCtx, deferredCancelTimeout)
	defer cancel()
	if _, err := r.q.CancelListed(ctx, l.ref()); err != nil {
		r.q.c.cfg.Logger.Warn("a message that its loop has cancelled may be redelivered", l.attrs("err", err)...)
	}
}
