package fsm

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Outbox collects a machine's output and tracks its writes in flight. The zero value is empty.
type Outbox struct {
	ready   Ready
	pending []*PendingWrite // oldest first
	last    uint64          // the id of the latest write
}

// PendingWrite is a write whose records are not yet replicated.
type PendingWrite struct {
	id uint64
	// Then is called when the records are replicated at offset, or have failed. It may be nil.
	Then func(offset int64, code kerr.Code)
	// Token identifies the request that waits for the write, or is 0. After Then has run, the request is answered with
	// Reply(outcome). If Deadline, in milliseconds, passes first, it is answered with Reply(COORDINATOR_NOT_AVAILABLE),
	// although the write continues.
	Token    Token
	Reply    func(code kerr.Code) any
	Deadline int64
}

// Ready implements Machine. It hands over the collected output, and reports whether there is any.
func (o *Outbox) Ready() (Ready, bool) {
	rd := o.ready
	o.ready = Ready{}
	return rd, len(rd.Writes) > 0 || len(rd.Replies) > 0 || len(rd.Effects) > 0
}

// Send queues records to be appended atomically.
func (o *Outbox) Send(w *PendingWrite, records ...Record) {
	o.last++
	w.id = o.last
	o.pending = append(o.pending, w)
	o.ready.Writes = append(o.ready.Writes, Write{ID: w.id, Records: records})
}

// Respond replies to a request.
func (o *Outbox) Respond(token Token, value any) {
	o.ready.Replies = append(o.ready.Replies, Reply{Token: token, Value: value})
}

// AddEffect queues work outside the log for the machine's host, such as writing a transaction's markers.
func (o *Outbox) AddEffect(effect any) { o.ready.Effects = append(o.ready.Effects, effect) }

// PendingWrites returns the number of writes in flight.
func (o *Outbox) PendingWrites() int { return len(o.pending) }

// Written implements Machine. It completes a write: it calls Then, and replies to the waiting request.
func (o *Outbox) Written(id uint64, offset int64, code kerr.Code) {
	i := slices.IndexFunc(o.pending, func(w *PendingWrite) bool { return w.id == id })
	if i < 0 {
		return
	}
	w := o.pending[i]
	// Remove w by moving the older writes up by one.
	copy(o.pending[1:i+1], o.pending[:i]) // usually copies nothing: the oldest completes first
	o.pending[0] = nil
	o.pending = o.pending[1:]
	if w.Then != nil {
		w.Then(offset, code)
	}
	o.replyOnce(w, code)
}

// Expire fails the requests whose deadline has passed.
func (o *Outbox) Expire(now int64) {
	for _, w := range o.pending {
		if now <= w.Deadline {
			break // requests expire in the order of their writes
		}
		o.replyOnce(w, kerr.CoordinatorNotAvailable)
	}
}

// Fail implements Machine for the requests that wait for writes.
func (o *Outbox) Fail(code kerr.Code) {
	for _, w := range o.pending {
		o.replyOnce(w, code)
	}
	o.pending = nil
}

// replyOnce replies to the request that waits for a write, unless it already has a reply.
func (o *Outbox) replyOnce(w *PendingWrite, code kerr.Code) {
	if w.Token != NoToken {
		o.Respond(w.Token, w.Reply(code))
		w.Token = NoToken
	}
}
