package mq

import (
	"errors"
	"time"
)

// Verdict is what a handler's error asks for. With neither Reject nor Postpone it is that of RetryAfter.
type Verdict struct {
	Reject, Postpone bool
	// Wait is the duration that RetryAfter or Postpone was given.
	Wait time.Duration
}

// VerdictOf returns the verdict in a result of Reject, RetryAfter or Postpone, which may be wrapped. It lets a test
// check a handler without a queue. ok is false for nil, and for any other error, which gets the queue's backoff.
func VerdictOf(err error) (_ Verdict, ok bool) {
	v, ok := errors.AsType[*verdictError](err)
	if !ok {
		return Verdict{}, false
	}
	return Verdict{Reject: v.reject, Postpone: v.postpone, Wait: v.wait}, true
}
