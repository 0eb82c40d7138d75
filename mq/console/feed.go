package console

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// feed is a value that one goroutine updates and many read. A slow reader misses values and blocks nobody.
type feed[T any] struct{ last atomic.Pointer[issue[T]] }

type issue[T any] struct {
	value    T             // never changed
	outdated chan struct{} // closed when there is a newer one
}

func newFeed[T any]() *feed[T] {
	f := &feed[T]{}
	f.last.Store(&issue[T]{outdated: make(chan struct{})})
	return f
}

// latest returns the zero value until the first poll is done.
func (f *feed[T]) latest() (T, <-chan struct{}) {
	last := f.last.Load()
	return last.value, last.outdated
}

// run calls look repeatedly, with a pause in between, until ctx ends.
func (f *feed[T]) run(ctx context.Context, pause time.Duration, look func(context.Context) T) {
	for more := true; more; more = retry.Sleep(ctx, pause) == nil {
		if value := look(ctx); ctx.Err() == nil {
			close(f.last.Swap(&issue[T]{value, make(chan struct{})}).outdated)
		}
	}
}
