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
// warns if the queue has no receiver or lacks a setting that the sender expects (queue_send_checks.go). A short-lived
// program would exit before that, so closing the client runs the pending checks at once. The client holds them because
// the Queue may have been closed long before.
type senderChecks struct {
	// receiversBegun counts the receivers that the client has ever started, and receiversEnrolled those that went on to
	// store their queue's settings. The check at Close uses them to avoid false warnings about the client's receivers.
	receiversBegun, receiversEnrolled atomic.Int64

	readers atomic.Pointer[topicReaders] // the last result of Client.groupsReading

	mu      sync.Mutex
	running map[string]*senderCheck // by queue
	denied  bool                    // an ACL has refused a check; no more begin, since brokers log each denial
}

// senderCheck is the pending check of a queue.
type senderCheck struct {
	atClose func(context.Context) // runs if the client closes first
	used    receiverFeatures      // by all Queues of that name since the check began
}

// begin registers a check of a queue, or adds the features in use to its pending check. If begin returns true, the
// caller runs the check and then calls end.
func (s *senderChecks) begin(queue string, used receiverFeatures, atClose func(context.Context)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if pending := s.running[queue]; pending != nil {
		pending.used |= used
		return false
	}
	if s.denied || len(s.running) == senderChecksMax {
		return false
	}

	if s.running == nil {
		s.running = map[string]*senderCheck{}
	}
	s.running[queue] = &senderCheck{atClose, used}
	return true
}

// featuresOf returns the features that a queue has used during its pending check.
func (s *senderChecks) featuresOf(queue string) receiverFeatures {
	s.mu.Lock()
	defer s.mu.Unlock()
	if pending := s.running[queue]; pending != nil {
		return pending.used
	}
	return 0
}

// end unregisters the check of a queue, whose result was err.
func (s *senderChecks) end(queue string, err error) {
	s.noteError(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, queue)
}

// noteError prevents further checks if err is a denial by an ACL.
func (s *senderChecks) noteError(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.denied = s.denied || isDenial(err)
}

func isDenial(err error) bool {
	return errors.Is(err, ErrGroupAuthorizationFailed) || errors.Is(err, ErrTopicAuthorizationFailed)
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
		wg.Go(func() { check.atClose(ctx) })
	}
	wg.Wait()
}
