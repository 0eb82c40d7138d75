package mq

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// This file matches replies to the calls that wait for them, for both Client.Request and Relay.Request.

// repliesMax bounds the replies to one request that wait to be yielded.
const repliesMax = 10_000

// requesters holds the callers that wait for replies, by request id. The zero value is empty.
type requesters struct {
	ids     atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]*requester
}

// requester waits for the replies to one request.
type requester struct {
	id      uint64
	wake    chan struct{}
	replies []*Message
	err     error
	replied bool
	// Only Client.Request, which stores its request in a topic, uses these: the request's headers, the queues that have
	// given it up, and their reasons.
	headers    []Header
	rejectedBy []string
	rejection  error
}

func newRequester() *requester { return &requester{wake: make(chan struct{}, 1)} }

// register registers w and returns its request id, which is never 0.
func (a *requesters) register(w *requester) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == nil {
		a.waiting = map[uint64]*requester{}
	}
	w.id = a.ids.Add(1)
	a.waiting[w.id] = w
	return w.id
}

func (a *requesters) unregister(w *requester) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, w.id)
}

// await yields replies until an error is delivered, which it returns, or until yield returns false or ctx ends.
func (a *requesters) await(ctx context.Context, w *requester, yield func(*Message, error) bool) (err error) {
	for err == nil {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil
		}
		a.mu.Lock()
		replies := w.replies
		w.replies = nil
		err = w.err
		a.mu.Unlock()
		for _, m := range replies {
			if !yield(m, nil) {
				return nil
			}
		}
	}
	return err
}

// deliver passes a reply or an error to the caller that waits for id, if there still is one.
func (a *requesters) deliver(id uint64, reply *Message, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	w := a.waiting[id]
	switch {
	case w == nil:
		return
	case err != nil:
		w.err = err
	case len(w.replies) == repliesMax:
		w.err = fmt.Errorf("more than %d replies wait for the loop", repliesMax)
	default:
		w.replies = append(w.replies, reply)
		w.replied = true
	}
	wake.Up(w.wake)
}

// fail passes an error to all waiting callers.
func (a *requesters) fail(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range a.waiting {
		w.err = err
		wake.Up(w.wake)
	}
}
