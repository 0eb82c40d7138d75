package mq

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// Receive calls handle for messages, on QueueConfig.Concurrency goroutines, until ctx ends. The result of handle is the
// message's verdict:
//
//	nil                 the message is done
//	an error, a panic   it is redelivered after an exponential backoff, unless this was its last delivery
//	RetryAfter(d, err)  likewise, after d
//	Reject(err)         it is given up, and becomes a dead letter
//
// The message's lock is renewed while handle runs. The handler's context ends with ctx, or with the cause ErrLockLost.
// A handler that returns the context's error after ctx has ended releases the message without using up a delivery.
//
// Receive survives broker failures. When ctx ends it waits for the handlers, takes up to 2 s to send their verdicts,
// and returns nil. Errors: ErrClosed, errors.ErrUnsupported, and permanent errors such as ErrInvalidConfig or
// ErrGroupAuthorizationFailed.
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

// guarded turns a handler's panic into an error. Otherwise one message would crash every program that receives it.
func guarded[T any](ctx context.Context, c *Client, handle func(context.Context, T) error, v T) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
			c.cfg.Logger.Error("a handler has panicked", "err", err, "stack", string(debug.Stack()))
		}
	}()
	return handle(ctx, v)
}

// Messages yields messages for the caller to Settle, until the loop is left or ctx ends. A message's lock is renewed
// while the loop body runs. After that, any goroutine may settle it until the lock expires; if none does, the loop gets
// an ErrLockLost that names the message, and may continue. Any other error is one of Receive's and ends the sequence.
// Messages that are unsettled when the loop ends are redelivered.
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

// receiver is one call of Receive or Messages. It has a group member per priority, and each member has a session with
// each broker that leads a partition. mu guards the mutable fields of all of these and of their leases.
type receiver struct {
	q             *Queue
	vivarium      bool            // see configsByName.vivarium
	deliveriesMax int             // 0: not known
	members       []*shareMember  // by priority; guarded by mu
	agreed        share.Agreement // belongs to the member of priority 0
	// ctx ends when no more messages may be handed out, netCtx when no more requests may be sent.
	ctx, netCtx       context.Context
	cancel, cancelNet context.CancelFunc
	wg                sync.WaitGroup
	stopping          chan struct{} // closed when no more verdicts come
	stop              func() error

	mu        sync.Mutex
	changed   sync.Cond
	err       error
	unsettled []error
	turns     share.Turns
	// stalled is set when fetched messages were released because no handler took them. Fetching stops until one asks.
	stalled bool
	idle    int // goroutines that wait for a message
}

// receive starts a receiver. It returns nil, nil if ctx has ended.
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
	r.netCtx, r.cancelNet = context.WithCancel(q.c.ctx)
	unhook := context.AfterFunc(q.ctx, func() { r.fail(ErrClosed) })
	r.stop = sync.OnceValue(func() error {
		defer q.wg.Done()
		unhook()
		return r.end()
	})
	configs, limits, err := q.enroll(r.ctx)
	if err != nil {
		r.fail(err)
		return nil, r.stop()
	}
	r.vivarium, r.agreed.Limits = configs.vivarium(), limits
	r.deliveriesMax, _ = strconv.Atoi(configs[share.KeyDeliveriesMax].Value)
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

// fail stops the receiver with an error, unless it has already stopped.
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

// end waits while the sessions send their last verdicts and the members leave the group.
func (r *receiver) end() error {
	if r.q.ctx.Err() != nil {
		r.fail(ErrClosed)
	}
	r.mu.Lock()
	r.cancel() // after this no session starts and no error is recorded
	r.mu.Unlock()
	close(r.stopping)
	defer time.AfterFunc(closeTimeout, r.cancelNet).Stop()
	r.wg.Wait()
	r.cancelNet()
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

// routeLocked assigns partitions to all sessions and wakes them.
func (r *receiver) routeLocked() {
	for _, m := range r.members {
		m.routeLocked()
	}
}

// next waits for a message, or for the error about one that was left unsettled. It returns nil, nil after a stop.
func (r *receiver) next() (*lease, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.ctx.Err() == nil && r.q.ctx.Err() == nil {
		if len(r.unsettled) > 0 {
			err := r.unsettled[0]
			r.unsettled = r.unsettled[1:]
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

// turnLocked returns the member whose message is next, or nil if none is ready or a higher priority is expected.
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

// shareMember is a member of a share group that subscribes to the topic of one priority.
type shareMember struct {
	r           *receiver
	level       int
	topic, id   string
	class       transport.Class
	coordinator groupClient
	epoch       int32 // belongs to run

	assigned []share.Part
	sessions map[int32]*shareSession
	ready    []*lease // fetched, oldest first
	started  time.Time
	refused  bool // see failLocked
}

// expectMax is how long lower priorities wait for a broker's response about a higher priority.
const expectMax = time.Second

func newShareMember(r *receiver, level int) *shareMember {
	var id [16]byte
	_, _ = rand.Read(id[:])
	c := r.q.c
	return &shareMember{
		r: r, level: level, topic: share.LevelTopic(r.q.cfg.Topic, level), id: base64.RawURLEncoding.EncodeToString(id[:]), class: c.pool.NewClass(),
		coordinator: groupClient{c: c, group: r.q.cfg.Name, class: transport.ProduceClass}, sessions: map[int32]*shareSession{}, started: time.Now(),
	}
}

// run sends heartbeats until the receiver stops, and then leaves the group.
func (m *shareMember) run() {
	r := m.r
	for failures := 0; ; {
		interval, err := m.heartbeat(r.netCtx)
		switch {
		case err == nil:
			failures = 0
		case errors.Is(err, ErrUnknownMemberID), errors.Is(err, ErrFencedMemberEpoch), errors.Is(err, ErrGroupIDNotFound) && m.epoch > 0:
			m.epoch = 0
		case !transport.Temporary(err):
			r.mu.Lock()
			m.failLocked(err)
			r.mu.Unlock()
			return
		}
		if err != nil {
			failures++
			interval = r.q.c.backoff(failures)
		}
		select {
		case <-time.After(interval):
		case <-r.stopping:
			m.epoch = -1
			_, _ = m.heartbeat(r.netCtx) // on failure the group notices after the session timeout
			return
		}
	}
}

// heartbeat sends one heartbeat and returns the time until the next.
func (m *shareMember) heartbeat(ctx context.Context) (interval time.Duration, err error) {
	req := &kmsg.ShareGroupHeartbeatRequest{GroupID: m.coordinator.group, MemberID: m.id, MemberEpoch: m.epoch, SubscribedTopicNames: []string{m.topic}}
	m.r.addWish(&req.UnknownTags)
	err = m.coordinator.once(ctx, 0, req, func(r kmsg.Response) error {
		resp := r.(*kmsg.ShareGroupHeartbeatResponse)
		if err := codeErrorWithText(resp.ErrorCode, resp.ErrorMessage); err != nil {
			return err
		}
		m.epoch, interval = resp.MemberEpoch, max(time.Duration(resp.HeartbeatIntervalMillis)*time.Millisecond, sessionTick)
		if m.level == 0 && m.epoch > 0 {
			m.r.agree(resp)
		}
		m.r.mu.Lock()
		defer m.r.mu.Unlock()
		if resp.Assignment != nil {
			m.assigned = nil
			for _, t := range resp.Assignment.TopicPartitions {
				for _, index := range t.Partitions {
					m.assigned = append(m.assigned, share.Part{Topic: t.TopicID, Index: index})
				}
			}
			slices.SortFunc(m.assigned, share.Part.Compare)
			m.routeLocked()
		}
		if len(m.assigned) == 0 { // Apache Kafka assigns a moment after the join
			interval = min(interval, 2*sessionTick)
		}
		return nil
	})
	return interval, err
}

// codeErrorWithText is codeError with the broker's error message added.
func codeErrorWithText(code int16, message *string) error {
	if code == 0 || deref(message) == "" {
		return codeError(code)
	}
	return fmt.Errorf("%w (%s)", Error(code), *message)
}

// routeLocked gives each assigned partition to the session with its leader.
func (m *shareMember) routeLocked() {
	if m.r.ctx.Err() != nil {
		return
	}
	view, wanted := m.r.q.c.cluster.View(), map[int32][]share.Part{}
	if m.refused {
		m.assigned = nil
	}
	for _, p := range m.assigned {
		leader, _, ok := view.Leader(m.topic, max(p.Index, 0))
		if !ok || view.Topics[m.topic].ID != p.Topic {
			m.r.q.c.cluster.RefreshSoon()
			continue
		}
		if wanted[leader] = append(wanted[leader], p); m.sessions[leader] == nil {
			m.sessions[leader] = newShareSession(m, leader)
			m.r.wg.Go(m.sessions[leader].run)
		}
	}
	for broker, s := range m.sessions {
		s.wanted = wanted[broker]
		wake.Up(s.wake)
	}
}

// expectsLocked reports whether messages are likely to arrive: a broker has yet to respond, or its last fetch was full.
func (m *shareMember) expectsLocked() bool {
	for _, s := range m.sessions {
		if time.Since(s.expecting) < expectMax {
			return true
		}
	}
	return len(m.sessions) == 0 && time.Since(m.started) < expectMax
}
