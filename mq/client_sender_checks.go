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

// senderChecks has the queues that a client is checking (queue_sender_checks.go), each with what to do if the client
// closes first. A Queue may be closed long before that.
type senderChecks struct {
	// These count the client's receivers so far, and those of them that have stored their queue's settings.
	receiversBegun, receiversEnrolled atomic.Int64

	mu      sync.Mutex
	running map[string]func(context.Context)
	denied  bool // the client checks no more, since brokers log each denial
}

// begin reports whether the caller is to check a queue, and then to call end.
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

func (s *senderChecks) end(queue string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, queue)
	if errors.Is(err, ErrGroupAuthorizationFailed) || errors.Is(err, ErrTopicAuthorizationFailed) {
		s.denied = true
	}
}

// finish runs the checks that are still to come, for a client that closes.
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
