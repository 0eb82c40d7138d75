package mq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/relay"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// SubscriptionConfig describes a Subscription. The zero value gets every message.
type SubscriptionConfig struct {
	// Filter says which messages it wants.
	Filter Filter
	// Group makes subscriptions take turns: of those with the same Group that want a message, in any client, one gets it. It needs a leader that relays.
	Group string
	// PendingBytesMax bounds the messages that wait for the handler. Further ones are dropped. 0: 64 MiB.
	PendingBytesMax int
	// OnError is called between two calls of the handler. ErrMessagesLost stands where messages may be missing, and the subscription goes on. Any other error,
	// such as a right that was revoked, has ended it. Nil: errors are logged.
	OnError func(error)
}

// Subscription calls a handler for the messages of a Relay.
type Subscription struct {
	r        *Relay
	cfg      SubscriptionConfig
	op       relay.Op // that subscribes
	filter   share.Filter
	ctx      context.Context // ends with the subscription
	cancel   context.CancelFunc
	done     chan struct{}
	answer   chan error // the first one, for Subscribe
	begun    bool       // answer is sent; guarded by the relay's mutex, as is producer
	producer *Producer  // of the runStored that has last served it

	mu struct {
		sync.Mutex
		arrived sync.Cond
		pending []arrival // oldest first, from head on
		head    int
		bytes   int
	}
}

// arrival is a message, which subscriptions share, or an error for OnError.
type arrival struct {
	message *Message
	bytes   int
	err     error
}

// messageBytes is about what a message takes in memory beside its record.
const messageBytes = 320

var (
	errHandlerBehind = fmt.Errorf("%w: more than SubscriptionConfig.PendingBytesMax waited for the handler", ErrMessagesLost)
	errBrokerDropped = fmt.Errorf("%w: the broker had no room for what waited for this client", ErrMessagesLost)
	errReconnected   = fmt.Errorf("%w: the relay has connected again", ErrMessagesLost)
)

// Subscribe returns once the broker knows the subscription: it gets what is published from then on, by this relay too. ctx bounds the subscribing only.
//
// handle is called for one message at a time, on a goroutine of the subscription's own, with a context that ends with the subscription. Its errors and panics are
// logged, and the message does not come again. A relayed message has no Timestamp, and its Offset is -1.
//
// Errors: the configuration's, ctx's, ErrClosed, ErrTopicAuthorizationFailed, ErrGroupAuthorizationFailed, ErrPolicyViolation for too many subscriptions,
// errors.ErrUnsupported for a Group where the leader does not relay.
func (r *Relay) Subscribe(ctx context.Context, cfg SubscriptionConfig, handle func(ctx context.Context, m *Message) error) (*Subscription, error) {
	filter, err := (*share.Filter)(&cfg.Filter).Text()
	switch {
	case err != nil:
		return nil, fmt.Errorf("mq: SubscriptionConfig.Filter: %w", err)
	case cfg.PendingBytesMax < 0:
		return nil, errors.New("mq: SubscriptionConfig.PendingBytesMax is negative")
	case len(cfg.Group) > math.MaxInt16:
		return nil, fmt.Errorf("mq: SubscriptionConfig.Group has %d bytes, want %d at most", len(cfg.Group), math.MaxInt16)
	case handle == nil:
		return nil, errors.New("mq: Subscribe needs a handler")
	}
	setDefault(&cfg.PendingBytesMax, 64<<20)
	s := &Subscription{r: r, cfg: cfg, done: make(chan struct{}), answer: make(chan error, 1)}
	s.op = relay.Op{Kind: relay.Subscribe, ID: r.askers.ids.Add(1), Meta: []byte(cfg.Group), Body: []byte(filter)}
	s.filter, _ = share.ParseFilter(filter) // a copy that the caller cannot change
	s.mu.arrived.L = &s.mu
	if err := s.start(ctx, handle); err != nil {
		return nil, r.failed("subscribe to", err)
	}
	select {
	case err = <-s.answer:
	case <-ctx.Done():
		err = ctx.Err()
	case <-r.ctx.Done():
		err = ErrClosed
	}
	if err == nil {
		return s, nil
	}
	if _ = s.Close(); errors.Is(err, ErrPolicyViolation) {
		err = fmt.Errorf("%w: a relay has up to %d subscriptions, with %d bytes of filters and groups", err, relay.SubscriptionsMax, relay.SubscriptionBytesMax)
	}
	return nil, r.failed("subscribe to", err)
}

func (s *Subscription) start(ctx context.Context, handle func(context.Context, *Message) error) error {
	r := s.r
	if err := r.lockConnected(ctx); err != nil {
		return err
	}
	defer r.mu.Unlock()
	if r.mu.closed {
		return ErrClosed
	}
	s.ctx, s.cancel = context.WithCancel(r.ctx)
	r.wg.Go(func() { r.handlers.run(func() { s.run(handle) }) })
	if r.mu.subs[s.op.ID] = s; r.mu.link != nil {
		r.mu.link.addLocked(s.op)
	} else {
		signal(r.wake)
	}
	return nil
}

// answeredLocked takes the outcome of subscribing, on the first connection or a later one.
func (s *Subscription) answeredLocked(err error) {
	if err != nil {
		delete(s.r.mu.subs, s.op.ID)
	}
	switch {
	case !s.begun:
		s.begun = true
		s.answer <- err
	case err != nil:
		s.push(arrival{err: err})
	default:
		s.push(arrival{err: errReconnected})
	}
}

// push never waits: one slow handler must not hold up the relay's other subscriptions, nor the answers that it may itself be waiting for.
func (s *Subscription) push(a arrival) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.message != nil {
		if a.bytes += messageBytes; s.mu.bytes > 0 && s.mu.bytes+a.bytes > s.cfg.PendingBytesMax {
			a = arrival{err: errHandlerBehind}
		}
	}
	if n := len(s.mu.pending); n > 0 && errors.Is(a.err, ErrMessagesLost) && s.mu.pending[n-1].err != nil {
		return
	}
	s.mu.pending, s.mu.bytes = append(s.mu.pending, a), s.mu.bytes+a.bytes
	s.mu.arrived.Signal()
}

// next waits for an arrival; false when the subscription has ended.
func (s *Subscription) next() (arrival, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.pending) == 0 && s.ctx.Err() == nil {
		s.mu.arrived.Wait()
	}
	if s.ctx.Err() != nil {
		s.mu.pending = nil
		return arrival{}, false
	}
	a := s.mu.pending[s.mu.head]
	s.mu.pending[s.mu.head] = arrival{}
	s.mu.bytes -= a.bytes
	if s.mu.head++; 2*s.mu.head >= len(s.mu.pending) {
		s.mu.pending, s.mu.head = slices.Delete(s.mu.pending, 0, s.mu.head), 0
	}
	return a, true
}

func (s *Subscription) run(handle func(context.Context, *Message) error) {
	r := s.r
	defer close(s.done)
	defer s.stop()
	defer context.AfterFunc(s.ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.arrived.Signal()
	})()
	for a, ok := s.next(); ok; a, ok = s.next() {
		switch {
		case a.err == nil:
			if err := guarded(s.ctx, r.c, handle, new(*a.message)); err != nil && s.ctx.Err() == nil {
				r.c.cfg.Logger.Warn("a subscription's handler has failed", "relay", r.topic, "err", err)
			}
			continue
		case s.cfg.OnError != nil:
			s.cfg.OnError(r.failed("receive from", a.err))
		default:
			r.c.cfg.Logger.Warn("a subscription misses messages", "relay", r.topic, "err", a.err)
		}
		if !errors.Is(a.err, ErrMessagesLost) {
			return
		}
	}
}

func (s *Subscription) stop() {
	s.cancel()
	r := s.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.subs[s.op.ID] != nil && r.mu.link != nil {
		r.mu.link.addLocked(relay.Op{Kind: relay.Unsubscribe, ID: s.op.ID})
	}
	delete(r.mu.subs, s.op.ID)
}

// Close ends the subscription and drops the messages that wait. It waits for the handler, unless it is called from a handler or another callback. It is idempotent.
func (s *Subscription) Close() error {
	if s.stop(); currentCallback() == nil {
		<-s.done
	}
	return nil
}
