package mq

import (
	"context"
	"fmt"
	"hash/maphash"
	"log/slog"
	"runtime"
	"runtime/debug"
	"sync"
)

// A handler's panic fails only its own message.

// panicError is a handler's panic as its result.
type panicError string

func (e panicError) Error() string { return "panic: " + string(e) }

// callRecovering turns a handler's panic into an error. Otherwise one message would crash every program that receives
// it.
func callRecovering[T any](ctx context.Context, c *Client, handle func(context.Context, T) error, v T) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = panicError(fmt.Sprint(p))
			if c.alerts.shouldLogPanic(err) {
				c.alerts.Error("a handler has panicked", "err", err, "stack", string(debug.Stack()))
			}
		}
	}()
	return handle(ctx, v)
}

// panicsKept bounds the different panics that a client remembers.
const panicsKept = 1024

// alerts is the client's logger, with a memory of the mistakes and panics that it logs only once.
type alerts struct {
	*slog.Logger
	usesDefaultLogger bool     // the logger is slog's default
	loggedMistakes    sync.Map // has each mistake that was logged

	mu     sync.Mutex
	seed   maphash.Seed
	panics map[uint64]bool
}

// shouldLogPanic reports whether to log the panic that the calling goroutine is recovering from. Without a Logger, a
// panic with the same text and stack is logged only once, not at each redelivery.
func (a *alerts) shouldLogPanic(err error) bool {
	if !a.usesDefaultLogger {
		return true
	}
	place := struct {
		text    string
		callers [8]uintptr
	}{text: err.Error()}
	runtime.Callers(3, place.callers[:])
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.panics == nil || len(a.panics) == panicsKept {
		a.seed = maphash.MakeSeed()
		a.panics = map[uint64]bool{}
	}
	key := maphash.Comparable(a.seed, place)
	known := a.panics[key]
	a.panics[key] = true
	return !known
}
