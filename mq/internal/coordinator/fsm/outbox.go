package fsm

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// Outbox gathers what a machine wants done, and knows what follows each of its writes. The zero value is empty.
type Outbox struct {
	ready   Ready
	flights []*Flight // oldest first
	last    uint64
}

// Flight is a write on its way to the log.
type Flight struct {
	id uint64
	// Then is called once the records are replicated, from offset on, or are not. It may be nil.
	Then func(offset int64, code kerr.Code)
	// Token names the request that waits for the write, 0: none. It is answered with what Reply makes of the outcome, after Then; at
	// the deadline, in milliseconds, with COORDINATOR_NOT_AVAILABLE, though the write goes on.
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

// Send queues records that are appended together.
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

// Flying is how many writes are on their way.
func (o *Outbox) Flying() int { return len(o.flights) }

// Written implements Machine.
func (o *Outbox) Written(id uint64, offset int64, code kerr.Code) {
	i := slices.IndexFunc(o.flights, func(f *Flight) bool { return f.id == id })
	if i < 0 {
		return
	}
	f := o.flights[i]
	copy(o.flights[1:i+1], o.flights[:i]) // none, as a rule: the oldest completes first
	o.flights[0] = nil
	o.flights = o.flights[1:]
	if f.Then != nil {
		f.Then(offset, code)
	}
	o.land(f, code)
}

// Expire answers the requests whose deadline has passed.
func (o *Outbox) Expire(now int64) {
	for _, f := range o.flights {
		if now <= f.Deadline {
			break
		}
		o.land(f, kerr.CoordinatorNotAvailable)
	}
}

// Fail implements Machine, as far as requests wait for writes.
func (o *Outbox) Fail(code kerr.Code) {
	for _, f := range o.flights {
		o.land(f, code)
	}
	o.flights = nil
}

// land answers the request that waits for a write, unless it has its answer.
func (o *Outbox) land(f *Flight, code kerr.Code) {
	if f.Token != 0 {
		o.Respond(f.Token, f.Reply(code))
		f.Token = 0
	}
}
