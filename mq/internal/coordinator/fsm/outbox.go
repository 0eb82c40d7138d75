package fsm

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Outbox collects a machine's output and tracks its writes in flight. The zero value is empty.
type Outbox struct {
	ready   Ready
	flights []*Flight // oldest first
	last    uint64
}

// Flight is a write in flight.
type Flight struct {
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

// Ready implements Machine.
func (o *Outbox) Ready() (Ready, bool) {
	rd := o.ready
	o.ready = Ready{}
	return rd, len(rd.Writes) > 0 || len(rd.Replies) > 0 || len(rd.Effects) > 0
}

// Send queues records to be appended atomically.
func (o *Outbox) Send(f *Flight, records ...Record) {
	o.last++
	f.id = o.last
	o.flights = append(o.flights, f)
	o.ready.Writes = append(o.ready.Writes, Write{ID: f.id, Records: records})
}

// Respond replies to a request.
func (o *Outbox) Respond(token Token, value any) {
	o.ready.Replies = append(o.ready.Replies, Reply{Token: token, Value: value})
}

// Want adds an effect.
func (o *Outbox) Want(effect any) { o.ready.Effects = append(o.ready.Effects, effect) }

// Flying returns the number of writes in flight.
func (o *Outbox) Flying() int { return len(o.flights) }

// Written implements Machine.
func (o *Outbox) Written(id uint64, offset int64, code kerr.Code) {
	i := slices.IndexFunc(o.flights, func(f *Flight) bool { return f.id == id })
	if i < 0 {
		return
	}
	f := o.flights[i]
	copy(o.flights[1:i+1], o.flights[:i]) // usually copies nothing: the oldest completes first
	o.flights[0] = nil
	o.flights = o.flights[1:]
	if f.Then != nil {
		f.Then(offset, code)
	}
	o.replyOnce(f, code)
}

// Expire fails the requests whose deadline has passed.
func (o *Outbox) Expire(now int64) {
	for _, f := range o.flights {
		if now <= f.Deadline {
			break
		}
		o.replyOnce(f, kerr.CoordinatorNotAvailable)
	}
}

// Fail implements Machine for the requests that wait for writes.
func (o *Outbox) Fail(code kerr.Code) {
	for _, f := range o.flights {
		o.replyOnce(f, code)
	}
	o.flights = nil
}

// replyOnce replies to the request that waits for a write, unless it already has a reply.
func (o *Outbox) replyOnce(f *Flight, code kerr.Code) {
	if f.Token != 0 {
		o.Respond(f.Token, f.Reply(code))
		f.Token = 0
	}
}
