package mq

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// senderChecksMax bounds the queues that a client checks at a time.
	senderChecksMax = 32
	// closingCheckTimeout bounds the time that the checks add to closing a client.
	closingCheckTimeout = 500 * time.Millisecond
)

// senderChecks tracks a client's background checks of the queues that it sends to. Some time after a Send, a check
// warns if the queue has no receiver or lacks a setting that the sender expects (queue_sender_checks.go). A short-lived
// program would exit before that, so closing the client runs the pending checks at once. The client holds them because
// the Queue may have been closed long before.
type senderChecks struct {
	// receiversBegun counts the receivers that the client has ever started, and receiversEnrolled those that went on to
	// store their queue's settings. The check at Close uses them to avoid false warnings about the client's receivers.
	receiversBegun, receiversEnrolled atomic.Int64

	mu      sync.Mutex
	running map[string]func(context.Context) // by queue: the check to run if the client closes first
	denied  bool                             // an ACL has refused a check; no more begin, since brokers log each denial
}

// begin registers a check of a queue. If it returns true, the caller runs the check and then calls end.
func (s *senderChecks) begin(queue string, atClose func(context.Context)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.denied || s.running[queue] != nil || len(s.running) == senderChecksMax {
		return false
	}
	if s.running == nil {
		s.running = map[string]func(context.Context){}
	}
	s.running[queue] = atClose
	return true
}

// end unregisters the check of a queue, whose result was err.
func (s *senderChecks) end(queue string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, queue)
	if errors.Is(err, ErrGroupAuthorizationFailed) || errors.Is(err, ErrTopicAuthorizationFailed) {
		s.denied = true
	}
}

// finish runs all pending checks now, because the client is closing.
func (s *senderChecks) finish(ctx context.Context) {
	s.mu.Lock()
	checks := maps.Clone(s.running)
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, closingCheckTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, check := range checks {
		wg.Go(func() { check(ctx) })
	}
	wg.Wait()
}
