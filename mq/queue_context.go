package mq

import (
	"cmp"
	"context"
	"sync"
)

// leaseContext is context.WithCancelCause of the context in it, made only when Done or Value is called: a handler that calls neither costs no allocation.
type leaseContext struct {
	context.Context // nil until the message is handed out

	mu     sync.Mutex
	cause  error // of end, if that came before the parent's end
	made   context.Context
	cancel context.CancelCauseFunc
}

func (c *leaseContext) end(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.made != nil {
		c.cancel(cause)
	} else if c.Context != nil && c.Context.Err() == nil {
		c.cause = cmp.Or(c.cause, cause, context.Canceled)
	}
}

func (c *leaseContext) whole() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
	case c.cause == nil:
		c.made, c.cancel = context.WithCancelCause(c.Context)
	default:
		c.made, c.cancel = context.WithCancelCause(context.WithoutCancel(c.Context))
		c.cancel(c.cause)
	}
	return c.made
}

func (c *leaseContext) Done() <-chan struct{} { return c.whole().Done() }
func (c *leaseContext) Value(key any) any     { return c.whole().Value(key) }
func (c *leaseContext) String() string        { return "mq.Message.Context" }

func (c *leaseContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
		return c.made.Err()
	case c.cause != nil:
		return context.Canceled
	}
	return c.Context.Err()
}
