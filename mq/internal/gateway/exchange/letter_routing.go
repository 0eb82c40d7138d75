package exchange

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// A letter is a message that the gateway publishes by itself: a dead letter, or a delayed message that has become due.
// It has no publisher that could retry it, so the gateway does. If a letter is routed to the queues A and B, and B
// fails, A counts as "served". The letter is stored with that note, and a later attempt goes only to B. Other letters
// pass meanwhile.
//
// Invariant: a letter's origin keeps the letter until it is routed, deliberately dropped, or stored for another
// attempt.
//  1. routeLetter offers the letter to each destination that is not served yet.
//  2. noteOutcomeLocked records the served destinations in the envelope.
//  3. If a destination has failed, postpone stores the letter and its envelope as a delayed message.

type letter struct {
	envelope
	origin
	message *Message
}

// origin is where a letter comes from, such as a locked record. It keeps the letter until the letter is routed or
// postponed. Its functions are called under the router's mutex.
type origin struct {
	// transient says that the message was only in memory. Its letter skips a queue that is out of memory.
	transient bool
	// done lets the origin forget the letter.
	done func()
	// putBack makes the origin deliver the letter again later, and remembers the served destinations. It may be nil.
	putBack      func(served []destination)
	servedBefore []destination // what an earlier putBack has remembered; the envelope's Served starts from it
}

// envelope has what routing a letter needs besides its message. It is stored as JSON with a letter that waits.
type envelope struct {
	VirtualHost string `json:"vhost"`
	Exchange    string `json:"exchange"` // where routing begins
	// ExchangeID identifies the exchange that has delayed the message. If that exchange is deleted, the message is
	// dropped.
	ExchangeID string `json:"exchangeId,omitempty"`
	// Principal is the user whose rights apply: the publisher of a delayed message, or the declarer of a dead letter's
	// queue. Admitted waives the right to write Exchange, which has delayed the message or is named by a policy.
	Principal string `json:"principal,omitempty"`
	Admitted  bool   `json:"admitted,omitempty"`
	// DiedIn is the name of a dead letter's queue. AtLeastOnceID is that queue's id, if its dead letters must wait
	// rather than be dropped when they have no route or their destination is full.
	DiedIn        string `json:"origin,omitempty"`
	AtLeastOnceID string `json:"keptFor,omitempty"`
	// Failures counts the earlier attempts. Served has the destinations that they have dealt with.
	Failures int           `json:"failures,omitempty"`
	Served   []destination `json:"served,omitempty"`
}

// destination names a queue, or a delaying exchange, which stores a message until its delay is over.
type destination struct {
	Queue    string `json:"queue,omitempty"`
	Exchange string `json:"exchange,omitempty"`
}

// pause returns the wait before the next attempt. Each attempt writes the letter anew, so they become rare after 30
// failures, which take over an hour.
func (e *envelope) pause() time.Duration {
	if e.Failures > 30 {
		return 30 * time.Minute
	}
	return retry.Backoff{First: time.Second, Max: 3 * time.Minute}.Delay(e.Failures)
}

// unstoredPause is the wait before the next attempt for a letter that postpone has failed to store.
const unstoredPause = 5 * time.Second

var errNoRoute = errors.New("no queue takes the dead letter, and its x-dead-letter-strategy is at-least-once")

// letterRouter routes letters in the order of their arrival.
type letterRouter struct {
	*session
	own      *user // the gateway's own login
	catalog  *catalog
	rights   *rightsCache
	quotas   *quotaMeter
	delays   *delayStore
	counters *counters
	route    func(vhost, exchange string, m *Message, open func(topology.Hop) bool) (*topology.Exchange, []*queue, []*topology.Exchange)

	waiting    []*letter
	running    bool           // routeLetters runs
	batchBytes map[string]int // the size of the letter writers' batches under way, by virtual host
}

// enqueueLocked queues a letter for routing. Letters keep their order, unless one fails.
func (r *letterRouter) enqueueLocked(l *letter) {
	r.waiting = append(r.waiting, l)
	if !r.running {
		r.running = true
		r.goLocked(r.routeLetters)
	}
}

func (r *letterRouter) routeLetters() {
	for {
		r.mu.Lock()
		letters := r.waiting
		r.waiting = nil
		r.running = len(letters) > 0
		r.mu.Unlock()
		if len(letters) == 0 {
			return
		}
		for _, l := range letters {
			r.routeLetter(l)
		}
	}
}

// attempt gathers the outcomes of one attempt to route a letter. The router's mutex guards it.
type attempt struct {
	*letter
	atLeastOnce     bool // the queue of AtLeastOnceID exists, so the letter waits for a route and for space
	pendingOutcomes int
	accepted        int // the destinations that have taken the letter
	failure         error
}

// errPassedOver stands for errOverflow if the letter does not wait for that queue.
var errPassedOver = errors.New("the letter passes over a full queue")

// waitsForSpaceIn reports whether the letter waits while a queue is at its length limit. A delayed message does, since
// its publisher has a confirm and cannot be told, unless the queue dead-letters what it refuses.
func (a *attempt) waitsForSpaceIn(q *queue) bool {
	if a.DiedIn != "" {
		return a.atLeastOnce
	}
	o := q.options()
	return o.Overflow != topology.RejectPublishDLX || o.DeadLetterExchange == nil
}

// routeLetter begins an attempt. It waits for no destination.
func (r *letterRouter) routeLetter(l *letter) {
	m := encodeMessage(l.message)
	queues, delaying, err := r.destinations(r.ctx, l)

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed { // the catalog has lost its queues, which must not pass for a letter without a route
		return
	}
	a := &attempt{letter: l, atLeastOnce: r.catalog.queues[l.AtLeastOnceID] != nil, pendingOutcomes: len(queues) + len(delaying)}
	if a.pendingOutcomes == 0 { // also if destinations has failed
		if err != nil {
			a.failure = err
		} else if a.atLeastOnce && len(l.Served) == 0 {
			a.failure = errNoRoute
		}
		r.endAttemptLocked(a)
		return
	}

	for _, q := range queues {
		q.offerLetterLocked(put{r.own, m, func(err error) {
			if err == nil {
				r.quotas.chargeLetterLocked(l.Principal, m.size-m.overhead())
			}
			if errors.Is(err, errOverflow) && !a.waitsForSpaceIn(q) {
				err = errPassedOver
			}
			r.noteOutcomeLocked(a, destination{Queue: q.def.Name}, err)
		}})
	}
	for _, x := range delaying {
		r.goLocked(func() {
			r.delays.delay(r.ctx, x, l.Principal, l.message, func(err error) { r.noteOutcomeLocked(a, destination{Exchange: x.Name}, err) })
		})
	}
}

// noteOutcomeLocked records one destination's outcome. A destination is served if it has the letter, or is to go
// without it.
func (r *letterRouter) noteOutcomeLocked(a *attempt, to destination, err error) {
	oversized := errors.Is(err, errOversized)
	if oversized {
		r.warn("drops a dead letter", err, "from", a.DiedIn, "to", cmp.Or(to.Queue, to.Exchange), "bytes", len(a.message.Body))
	}
	// errMemory comes from an exclusive queue that is out of memory.
	skipsFullQueue := errors.Is(err, errPassedOver) || (errors.Is(err, errMemory) && a.transient)
	switch {
	case err == nil:
		a.accepted++
		a.Served = append(a.Served, to)
	case oversized || skipsFullQueue:
		a.Served = append(a.Served, to)
	default:
		a.failure = fmt.Errorf("to '%s': %w", cmp.Or(to.Queue, to.Exchange), err)
	}

	a.pendingOutcomes--
	if a.pendingOutcomes == 0 {
		r.endAttemptLocked(a)
	}
}

func (r *letterRouter) endAttemptLocked(a *attempt) {
	switch {
	case a.failure != nil:
		r.warnOfCluster("cannot route a dead letter or a delayed message, and tries again later", a.failure,
			"vhost", a.VirtualHost, "exchange", a.Exchange, "from", a.DiedIn)
		a.Failures++
		r.goLocked(func() { r.postpone(a.letter) })
		return
	case a.accepted == 0:
		r.counters.dropped.Add(1)
	case a.DiedIn != "":
		r.counters.deadLettered.Add(1)
	}
	a.done()
}

// postpone stores a letter until its next attempt, so that it holds up no other.
func (r *letterRouter) postpone(l *letter) {
	r.delays.store(r.ctx, l.envelope, l.message, l.pause(), func(err error) {
		r.warnOfCluster("cannot store a dead letter or a delayed message for a later attempt", err, "topic", r.delays.topic, "from", l.DiedIn) // silent if err is nil
		switch {
		case err == nil:
			r.counters.postponed.Add(1)
			l.done()
		case errors.Is(err, errOversized): // no queue could take it either
			r.counters.dropped.Add(1)
			l.done()
		case l.putBack != nil:
			l.putBack(l.Served)
		default: // the letter waits in memory
			r.goLocked(func() {
				if retry.Sleep(r.ctx, unstoredPause) == nil {
					r.mu.Lock()
					defer r.mu.Unlock()
					r.enqueueLocked(l)
				}
			})
		}
	})
}
