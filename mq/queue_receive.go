package mq

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime/debug"
	"strconv"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// Receive calls handle for messages, on QueueConfig.Concurrency goroutines, until ctx ends. The result of handle is the message's verdict:
//
//	nil                 it is done
//	an error, a panic   it comes again after a growing wait, unless this was its last delivery
//	RetryAfter(d, err)  likewise, after d
//	Reject(err)         it is given up, and goes to the dead letters
//
// The message's lock is renewed for as long as handle runs. The handler's context ends with ctx, or with the cause ErrLockLost. A handler that returns the
// context's error after ctx has ended gives the message back without using up a delivery.
//
// Receive outlasts brokers that fail. When ctx ends it waits for the handlers, takes up to 2 s to deliver their verdicts, and returns nil. Errors: ErrClosed,
// errors.ErrUnsupported, and what trying again would not mend, such as ErrInvalidConfig or ErrGroupAuthorizationFailed.
func (q *Queue) Receive(ctx context.Context, handle func(ctx context.Context, m *Message) error) error {
	if handle == nil {
		return errors.New("mq: Receive needs a handler")
	}
	r, err := q.receive(ctx)
	if r == nil {
		return err
	}
	var wg sync.WaitGroup
	for range q.cfg.Concurrency {
		wg.Go(func() {
			q.handlers.run(func() {
				for l, _ := r.next(); l != nil; l, _ = r.next() {
					l.settle(guarded(&l.ctx, q.c, handle, &l.message), nil)
				}
			})
		})
	}
	wg.Wait()
	return r.stop()
}

// guarded makes an error of a handler's panic: else one message would end every program that it is delivered to.
func guarded[T any](ctx context.Context, c *Client, handle func(context.Context, T) error, v T) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
			c.cfg.Logger.Error("a handler has panicked", "err", err, "stack", string(debug.Stack()))
		}
	}()
	return handle(ctx, v)
}

// Messages yields messages for the caller to Settle, until the loop is left or ctx ends. A message's lock is renewed while the loop's body runs. After that
// any goroutine may settle it until the lock runs out; if none does, the loop gets an error that is ErrLockLost and names the message, and may go on. Any
// other error is one of Receive's, and the last thing yielded. Messages that have no verdict when the loop ends come again.
func (q *Queue) Messages(ctx context.Context) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		r, err := q.receive(ctx)
		if r != nil {
			defer r.stop()
			defer context.AfterFunc(q.ctx, func() { _ = r.stop() })() // Close does not wait for the loop's body
			if !r.yield(yield) {
				return
			}
			err = r.stop()
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// yield returns false if the loop was left.
func (r *receiver) yield(yield func(*Message, error) bool) bool {
	for {
		switch l, err := r.next(); {
		case err != nil:
			if !yield(nil, err) {
				return false
			}
		case l == nil:
			return true
		case !yield(&l.message, nil):
			return false
		default:
			r.mu.Lock()
			l.unattended = true
			r.mu.Unlock()
		}
	}
}

// receiver is one call of Receive or Messages. It has a member of the group for each priority, and each of them a session with each broker that leads a
// partition. The mutex guards the fields that change in all of these, and in their leases.
type receiver struct {
	q             *Queue
	ours          bool // see configsByName.ours
	deliveriesMax int  // 0: not known
	members       []*shareMember
	// ctx ends when no more is to be handed out, talk when no more is to be said to brokers.
	ctx, talk      context.Context
	cancel, hangUp context.CancelFunc
	wg             sync.WaitGroup
	stopping       chan struct{} // closed when no more verdicts come
	stop           func() error

	mu        sync.Mutex
	changed   sync.Cond
	err       error
	forgotten []error
	turns     share.Turns
	// stalled says that fetched messages were given back because no handler came for them. Nothing is fetched until one comes.
	stalled bool
	idle    int // goroutines that wait for a message
}

// receive starts a receiver. Without one and without an error, ctx has ended.
func (q *Queue) receive(ctx context.Context) (*receiver, error) {
	q.mu.Lock()
	if q.mu.closed {
		q.mu.Unlock()
		return nil, ErrClosed
	}
	q.wg.Add(1)
	q.mu.Unlock()
	r := &receiver{q: q, stopping: make(chan struct{})}
	r.changed.L = &r.mu
	r.ctx, r.cancel = context.WithCancel(ctx)
	r.talk, r.hangUp = context.WithCancel(q.c.ctx)
	unhook := context.AfterFunc(q.ctx, func() { r.fail(ErrClosed) })
	r.stop = sync.OnceValue(func() error {
		defer q.wg.Done()
		unhook()
		return r.end()
	})
	has, err := q.declare(r.ctx)
	if err != nil {
		r.fail(err)
		return nil, r.stop()
	}
	r.ours = has.ours()
	r.deliveriesMax, _ = strconv.Atoi(has[share.KeyDeliveriesMax].Value)
	for level := range q.topics {
		r.members = append(r.members, newShareMember(r, level))
	}
	q.c.cluster.Track(false, q.topics...)
	q.c.cluster.Subscribe(r.ctx, r.metadataChanged)
	q.c.cluster.RefreshSoon()
	for _, m := range r.members {
		r.wg.Go(m.run)
	}
	r.wg.Go(func() {
		<-r.ctx.Done()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.changed.Broadcast()
	})
	return r, nil
}

// fail ends the receiving with an error, unless it has ended.
func (r *receiver) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failLocked(err)
}

func (r *receiver) failLocked(err error) {
	if r.ctx.Err() == nil {
		r.err = r.q.failed("receive from", err)
		r.cancel()
	}
}

// end has the sessions deliver the last verdicts and the members leave.
func (r *receiver) end() error {
	if r.q.ctx.Err() != nil {
		r.fail(ErrClosed)
	}
	r.mu.Lock()
	r.cancel() // no session starts, and no error is noted, after this
	r.mu.Unlock()
	close(r.stopping)
	defer time.AfterFunc(closeTimeout, r.hangUp).Stop()
	r.wg.Wait()
	r.hangUp()
	for _, m := range r.members {
		r.q.c.pool.CloseClass(m.class)
	}
	return r.err
}

func (r *receiver) metadataChanged() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.routeLocked()
}

// routeLocked wakes all sessions, with the partitions that they are to have.
func (r *receiver) routeLocked() {
	for _, m := range r.members {
		m.routeLocked()
	}
}

// next waits for a message, or for the error about one that was left without a verdict. It returns neither when the receiving ends.
func (r *receiver) next() (*lease, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.ctx.Err() == nil && r.q.ctx.Err() == nil {
		if len(r.forgotten) > 0 {
			err := r.forgotten[0]
			r.forgotten = r.forgotten[1:]
			return nil, err
		}
		if r.stalled {
			r.stalled = false
			r.routeLocked()
		}
		m := r.turnLocked()
		if m == nil {
			r.waitLocked()
			continue
		}
		l := m.ready[0]
		m.ready[0], m.ready = nil, m.ready[1:]
		if l.beginLocked() {
			return l, nil
		}
	}
	return nil, nil
}

func (r *receiver) waitLocked() {
	for _, s := range r.members[0].sessions {
		if s.lazy {
			s.lazy = false
			s.sendLocked()
		}
	}
	r.idle++
	r.changed.Wait()
	r.idle--
}

// turnLocked returns the member whose message is next; nil if there is none, or a more urgent one is on its way.
func (r *receiver) turnLocked() *shareMember {
	var ready, expected uint
	for level, m := range r.members {
		if len(m.ready) > 0 {
			ready |= 1 << level
		} else if ready != 0 && m.expectsLocked() {
			expected |= 1 << level
		}
	}
	if level, ok := r.turns.Next(ready, expected); ok {
		return r.members[level]
	}
	return nil
}
