package mq

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/client/callback"
)

// Cancel spares the handler that calls it (R44). The message's context identifies that handler on any goroutine. But
// the body of a loop over Messages naturally passes the loop's context, so the handler's own goroutine counts too.
//
// Such a body may also call Cancel instead of Settle. Its cancellation therefore waits for the end of the body.

// deferredCancelTimeout bounds that cancellation, which must not depend on the loop's context.
const deferredCancelTimeout = 10 * time.Second

// handlerSlot has the message that a goroutine is handling. Only that goroutine uses it.
type handlerSlot struct {
	client    *Client
	lease     *lease // the message that is being handled, or nil
	isBody    bool   // the slot is that of a loop over Messages
	cancelled bool   // that loop's body has cancelled the message
}

// joinHandlers adds a slot for the calling goroutine, which is about to handle messages.
func (q *Queue) joinHandlers() (_ *handlerSlot, leave func()) {
	slot := &handlerSlot{client: q.c}
	return slot, callback.Enter(slot)
}

// callersSlots returns the calling goroutine's slots for the queue's client, the innermost first. It has several if a
// loop runs within a handler or body.
func (q *Queue) callersSlots() []*handlerSlot {
	return slices.DeleteFunc(callback.Roles[handlerSlot](), func(slot *handlerSlot) bool { return slot.client != q.c })
}

// spareCaller returns refs without the messages that the caller of Cancel is handling. deferred counts those of them
// that a loop's body has thereby cancelled.
func (q *Queue) spareCaller(ctx context.Context, refs []string) (others []string, deferred int) {
	others = slices.Clone(refs)
	remove := func(l *lease) bool {
		if !q.isBeingHandled(l) {
			return false
		}
		ref, before := l.ref(), len(others)
		others = slices.DeleteFunc(others, func(other string) bool { return other == ref })
		return len(others) < before
	}

	ofContext, _ := ctx.Value(leaseContextKey{}).(*lease)
	remove(ofContext)
	for _, slot := range q.callersSlots() {
		removed := remove(slot.lease)
		if removed && slot.isBody && slot.deferCancel() {
			deferred++
		}
	}
	return others, deferred
}

// callersRefs returns the Refs of all messages that spareCaller would remove.
func (q *Queue) callersRefs(ctx context.Context) (refs []string) {
	if l, _ := ctx.Value(leaseContextKey{}).(*lease); q.isBeingHandled(l) {
		refs = append(refs, l.ref())
	}
	for _, slot := range q.callersSlots() {
		if q.isBeingHandled(slot.lease) {
			refs = append(refs, slot.lease.ref())
		}
	}
	return refs
}

// isBeingHandled reports whether a handler has a message of the queue. l may be nil. A handler may still run after a
// time limit or a stop has ended its context.
func (q *Queue) isBeingHandled(l *lease) bool {
	return l != nil && l.session.r.q.cfg.Name == q.cfg.Name && !l.ctx.isOver.Load()
}

func (l *lease) ref() string { return l.session.member.topic + ":" + refOf(l.Index, l.Offset) }

// deferCancel ends the message's context, and leaves the rest to endBody. It returns false if the message was cancelled
// before.
func (s *handlerSlot) deferCancel() bool {
	if s.cancelled || errors.Is(context.Cause(&s.lease.ctx), ErrCancelled) {
		return false
	}
	s.cancelled = true
	s.lease.ctx.interrupt(ErrCancelled)
	return true
}

// endBody carries out a body's cancellation of its message, unless the message has got a verdict.
func (s *handlerSlot) endBody() {
	l, cancelled := s.lease, s.cancelled
	s.lease = nil
	s.cancelled = false
	if !cancelled || l.hasVerdict.Load() {
		return
	}
	r := l.session.r
	ctx, cancel := context.WithTimeout(r.netCtx, deferredCancelTimeout)
	defer cancel()
	if _, err := r.q.CancelListed(ctx, l.ref()); err != nil {
		r.q.c.cfg.Logger.Warn("a message that its loop has cancelled may be redelivered", l.attrs("err", err)...)
	}
}
