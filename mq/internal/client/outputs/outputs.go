// Package outputs ties what a handler sends to the input that it handles.
//
// The records that a handler sends with its context, and without a callback, are the outputs of its delivery. The
// delivery's input is committed or accepted only when they are written, and is delivered again if one fails.
// A record without a delivery may be an output of loop bodies instead.
package outputs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	// RunAheadMax is for how long a loop goes on while an output is not written. It bounds what a failure repeats.
	RunAheadMax = time.Second
	// Grace is how long outputs are awaited after their handler's context has ended. A handler may succeed
	// in spite of that end, and should then not run again.
	Grace = kafka.CloseTimeout
)

// Producer is what a waiting delivery needs of the producers of its records.
type Producer interface {
	// Lingers reports whether batches wait for more records.
	Lingers() bool
	// EndLinger lets nothing linger until resume is called.
	EndLinger() (resume func())
}

// Owner learns the outcome of a record that was sent without a callback.
type Owner interface {
	// finish takes the outcome, and reports whether the owner answers for a failure. If not, the client reports it.
	Finish(err error) (answers bool)
}

// Key finds the *Slot of a handler's context.
type Key struct{}

// SlotOf returns the slot of a handler's context, or nil.
func SlotOf(ctx context.Context) *Slot {
	slot, _ := ctx.Value(Key{}).(*Slot)
	return slot
}

// Slot holds the outputs of a running delivery. It allocates them at the first record, so that a delivery which
// sends nothing costs one atomic operation. The zero value takes records.
type Slot struct{ Current atomic.Pointer[Set] }

// SlotEnded marks a slot that takes no more records.
var SlotEnded = new(Set)

// Add counts a record of p. It returns nil if the delivery has ended.
func (s *Slot) Add(p Producer) *Set {
	o := s.Current.Load()
	for o == nil {
		s.Current.CompareAndSwap(nil, new(Set))
		o = s.Current.Load()
	}
	if o == SlotEnded || !o.add(p) {
		return nil
	}
	return o
}

// slotSealed marks a slot whose delivery still runs, and must send no more outputs.
var slotSealed = &Set{ended: true}

// Seal is End for a delivery that goes on. Until End, Sealed reports true.
func (s *Slot) Seal() *Set { return s.endWith(slotSealed) }

// Sealed reports whether the delivery must send no more outputs.
func (s *Slot) Sealed() bool { return s.Current.Load() == slotSealed }

// End takes no more records, and returns the outputs, or nil if there are none.
func (s *Slot) End() *Set { return s.endWith(SlotEnded) }

func (s *Slot) endWith(mark *Set) *Set {
	o := s.Current.Swap(mark)
	if o == nil || o == SlotEnded || o == slotSealed {
		return nil
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	o.ended = true
	return o
}

// Reopen gives an ended slot to the next delivery.
func (s *Slot) Reopen() { s.Current.Store(nil) }

// Cut ends o, the outputs so far, and collects anew for the same delivery. It returns false if s no longer has o.
func (s *Slot) Cut(o *Set) bool {
	if !s.Current.CompareAndSwap(o, nil) {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ended = true
	return true
}

// Failure returns the first failure so far. s may be nil.
func (s *Slot) Failure() error {
	if s == nil {
		return nil
	}
	o := s.Current.Load()
	if o == nil {
		return nil
	}
	_, err := o.State()
	return err
}

// Set counts the unwritten records of one delivery.
type Set struct {
	mu        sync.Mutex
	ended     bool // the handler has returned, so later records are not its own
	pending   int32
	err       error         // the first failure
	finished  chan struct{} // closed when nothing is pending; nil until somebody waits
	Lingering []Producer    // the records' producers that have a Linger; constant once ended is set
	onFailure func(error)   // nil unless the loop has gone on without waiting
}

func (o *Set) add(p Producer) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.ended {
		return false
	}
	o.pending++
	if p.Lingers() && !slices.Contains(o.Lingering, p) {
		o.Lingering = append(o.Lingering, p)
	}
	return true
}

// Finish implements Owner.
func (o *Set) Finish(err error) (answers bool) {
	if err != nil {
		o.fail(&UnwrittenError{Cause: err})
	}
	o.release()
	return true
}

// release counts a record as finished.
func (o *Set) release() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.pending--
	if o.pending == 0 && o.finished != nil {
		close(o.finished)
	}
}

func (o *Set) fail(err error) {
	o.mu.Lock()
	isFirst := o.err == nil
	if isFirst {
		o.err = err
	}
	onFailure := o.onFailure
	o.mu.Unlock()

	if isFirst && onFailure != nil {
		onFailure(err)
	}
}

// AfterFailure calls f with the first failure, at once if there has been one. A producer's mutex may be held then.
func (o *Set) AfterFailure(f func(error)) {
	o.mu.Lock()
	o.onFailure = f
	err := o.err
	o.mu.Unlock()

	if err != nil {
		f(err)
	}
}

// State returns whether some record has no outcome yet, and the first failure.
func (o *Set) State() (pending bool, _ error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.pending > 0, o.err
}

// AllWritten reports whether no record is pending or has failed.
func (o *Set) AllWritten() bool {
	pending, err := o.State()
	return !pending && err == nil
}

// WhenFinished returns a channel that is closed when all records have their outcomes, or nil if they have already.
func (o *Set) WhenFinished() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pending == 0 {
		return nil
	}
	if o.finished == nil {
		o.finished = make(chan struct{})
	}
	return o.finished
}

// Wait ends the records' lingering, and reports whether all have their outcomes before either context ends.
func (o *Set) Wait(ctx, other context.Context) bool {
	finished := o.WhenFinished()
	if finished == nil {
		return true
	}

	for _, p := range o.Lingering {
		resume := p.EndLinger()
		defer resume()
	}
	select {
	case <-finished:
		return true
	case <-ctx.Done():
	case <-other.Done():
	}
	return false
}

// Result waits for the records until Grace after the end of ctx, or until their source closes. It returns nil if
// all are written. o may be nil.
func (o *Set) Result(ctx, untilClose context.Context, c *kafka.Client) error {
	if o == nil {
		return nil
	}
	if !o.Wait(ctx, untilClose) {
		grace, cancel := c.Running().WithTimeout(c.Ctx, Grace)
		defer cancel()
		o.Wait(grace, untilClose)
	}

	pending, err := o.State()
	if err != nil || !pending {
		return err
	}
	if ctx.Err() == nil {
		return &UnwrittenError{Cause: mqerr.UnknownOutcome(kerr.ErrClosed)}
	}
	return &UnwrittenError{Cause: mqerr.UnknownOutcome(ctx.Err())}
}

// UnwrittenError is the failure of a record that was sent without a callback.
type UnwrittenError struct {
	Cause         error
	senderUnknown bool // the record has no delivery, so it may not be an output of the input that it fails
}

func (e *UnwrittenError) Error() string {
	return fmt.Sprintf("mq: a record of Producer.Send was not written: %v", e.Cause)
}

func (e *UnwrittenError) Unwrap() error { return e.Cause }

// IsUnwritten reports whether err wraps an UnwrittenError.
func IsUnwritten(err error) bool {
	_, ok := errors.AsType[*UnwrittenError](err)
	return ok
}

// The body of a range loop has no context of its own. So a record that has neither a callback nor a delivery is an
// output of each body that its client is running. Another goroutine may have sent that record, so its failure repeats
// an input but ends no loop and dead-letters no message, and is also reported like that of a record outside any loop.

// Body is the body of one loop over Records or Messages.
type Body struct {
	Slot atomic.Pointer[Slot] // nil or ended while the body does not run
}

// Bodies has the loop bodies of a client. The zero value is empty.
type Bodies struct {
	size atomic.Int32 // spares the mutex while the set is empty

	mu  sync.RWMutex
	all map[*Body]struct{}
}

// Join adds a body that does not run yet. The loop calls leave when it ends.
func (s *Bodies) Join() (_ *Body, leave func()) {
	body := new(Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[*Body]struct{}{}
	}
	s.all[body] = struct{}{}
	s.size.Add(1)

	return body, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.all, body)
		s.size.Add(-1)
	}
}

// Add counts a record of p in the running bodies.
func (s *Bodies) Add(p Producer) (owners OfBodies) {
	if s.size.Load() == 0 {
		return nil
	}

	s.mu.RLock()
	defer s.mu.RUnlock()
	for body := range s.all {
		slot := body.Slot.Load()
		if slot == nil {
			continue
		}
		if o := slot.Add(p); o != nil {
			owners = append(owners, o)
		}
	}
	return owners
}

// OfBodies owns a record that has no delivery. It has the outputs of the bodies for which the record counts, if any.
type OfBodies []*Set

// Finish implements Owner.
func (owners OfBodies) Finish(err error) (answers bool) {
	for _, o := range owners {
		if err != nil {
			o.fail(&UnwrittenError{Cause: err, senderUnknown: true})
		}
		o.release()
	}
	return false
}

// HasUnknownSender reports whether err is the failure of a record that only counts for a body because it was running.
func HasUnknownSender(err error) bool {
	unwritten, ok := errors.AsType[*UnwrittenError](err)
	return ok && unwritten.senderUnknown
}
