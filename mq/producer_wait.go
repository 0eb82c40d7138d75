package mq

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// This file has what a producer's callers wait for: space in the buffer (producerBuffer), the outcomes of SendSync
// (syncWait) and Flush (flushWait), and their callbacks (producerFinisher).

// producerBuffer accounts for the bytes that are not yet acknowledged.
type producerBuffer struct {
	limit   int64
	used    atomic.Int64
	waiting atomic.Int32

	mu struct {
		sync.Mutex
		freed chan struct{} // closed at the next release while somebody waits
	}
}

func (b *producerBuffer) init(limit int64) {
	b.limit = limit
	b.mu.freed = make(chan struct{})
}

// acquire takes size bytes if they are free. A record larger than the whole buffer is let through alone.
func (b *producerBuffer) acquire(size int64) bool {
	for {
		used := b.used.Load()
		if used > 0 && used+size > b.limit {
			return false
		}
		if b.used.CompareAndSwap(used, used+size) {
			return true
		}
	}
}

// wait blocks until acquire succeeds, or ctx or the producer's context ends.
func (b *producerBuffer) wait(ctx, producerCtx context.Context, size int64) error {
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	for {
		b.mu.Lock()
		freed := b.mu.freed
		b.mu.Unlock()
		if b.acquire(size) {
			return nil
		}
		select {
		case <-freed:
		case <-ctx.Done():
			return ctx.Err()
		case <-producerCtx.Done():
			return ErrClosed
		}
	}
}

// awaitRelease reports whether some bytes are released before ctx ends. It returns false at once if none are in use.
func (b *producerBuffer) awaitRelease(ctx context.Context) bool {
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	b.mu.Lock()
	freed := b.mu.freed
	b.mu.Unlock()
	return b.used.Load() > 0 && awaitClosed(ctx, freed)
}

func (b *producerBuffer) release(size int64) {
	b.used.Add(-size)
	if b.waiting.Load() == 0 {
		return
	}
	b.mu.Lock()
	close(b.mu.freed)
	b.mu.freed = make(chan struct{})
	b.mu.Unlock()
}

// syncWait is a SendSync in progress.
type syncWait struct {
	pending atomic.Int64
	done    chan struct{} // one value when pending reaches zero
	patient bool          // waits out a full disk

	mu   sync.Mutex
	errs []error
}

func newSyncWait() any { return &syncWait{done: make(chan struct{}, 1)} }

func (w *syncWait) prepare(n int) {
	w.pending.Store(int64(n))
	w.errs = nil
}

// finish counts one record.
func (w *syncWait) finish(err error) {
	if err != nil {
		w.mu.Lock()
		w.errs = append(w.errs, err)
		w.mu.Unlock()
	}
	if w.pending.Add(-1) == 0 {
		w.done <- struct{}{}
	}
}

// await reports whether all outcomes are known before ctx ends.
func (w *syncWait) await(ctx context.Context) bool {
	select {
	case <-w.done:
	case <-ctx.Done():
		select {
		case <-w.done: // they are known after all
		default:
			return false
		}
	}
	return true
}

// awaitForCanceller follows a failed await. If a cancellation of the handler's message has ended ctx, it waits a little
// longer, since the canceller must not miss a successor that is on its way.
func (w *syncWait) awaitForCanceller(ctx context.Context) bool {
	if !errors.Is(context.Cause(ctx), ErrCancelled) {
		return false
	}
	select {
	case <-w.done:
		return true
	case <-time.After(outputsGrace):
		return false
	}
}

func (w *syncWait) err() error {
	if len(w.errs) == 1 {
		return w.errs[0]
	}
	return errors.Join(w.errs...)
}

// flushWait is a Flush in progress: allDone is closed when every batch it was added to is done.
type flushWait struct {
	pending atomic.Int64
	allDone chan struct{}
}

func newFlushWait() *flushWait {
	w := &flushWait{allDone: make(chan struct{})}
	w.pending.Store(1) // the caller's own count, until it has added all batches
	return w
}

func (w *flushWait) done() {
	if w.pending.Add(-1) == 0 {
		close(w.allDone)
	}
}

// producerFinisher runs callbacks, in the order in which batches complete. Its goroutine starts with the first
// callback, and ends when the producer is closed and none is left.
type producerFinisher struct {
	p        *Producer
	callback callback      // marks the goroutine, so that Flush and Close can tell that a callback calls them
	more     chan struct{} // capacity 1: busy has become true
	mu       struct {
		sync.Mutex
		queue   []finisherItem
		running bool // there is a goroutine
		busy    bool // there are callbacks that have not returned
	}
}

// finisherItem is a batch whose callbacks are due, or a barrier to call once all earlier callbacks have run.
type finisherItem struct {
	b       *producerBatch
	next    int // index of the next entry
	barrier func()
}

func (f *producerFinisher) init(p *Producer) {
	f.p = p
	f.more = make(chan struct{}, 1)
}

// push queues an item. It may start a goroutine, which must not race with the wait in Producer.Close. So the caller
// holds the mutex of a partition or a sink, which Close takes before it waits.
func (f *producerFinisher) push(item finisherItem) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.queue = append(f.mu.queue, item)
	f.mu.busy = true
	if !f.mu.running {
		f.mu.running = true
		f.start()
		return
	}
	wake.Up(f.more)
}

func (f *producerFinisher) start() {
	f.p.wg.Go(func() { f.callback.run(f.run) })
}

// run works through the queue. If a callback exits the goroutine, as t.FailNow does, a new goroutine continues.
func (f *producerFinisher) run() {
	var taken, unfinished []finisherItem
	defer func() {
		if len(unfinished) > 0 { // a callback has exited the goroutine
			f.mu.Lock()
			f.mu.queue = slices.Concat(unfinished, f.mu.queue)
			f.mu.Unlock()
			f.start()
		}
	}()

	for {
		taken = f.awaitItems(taken)
		if len(taken) == 0 {
			return
		}
		for unfinished = taken; len(unfinished) > 0; unfinished = unfinished[1:] {
			unfinished[0].call()
		}
	}
}

// awaitItems waits for items and takes them all, leaving spare as the queue's memory. It returns none once the producer
// is closed and the queue is empty; the goroutine must then end.
func (f *producerFinisher) awaitItems(spare []finisherItem) []finisherItem {
	clear(spare)
	for {
		f.mu.Lock()
		if items := f.mu.queue; len(items) > 0 {
			f.mu.queue = spare[:0]
			f.mu.Unlock()
			return items
		}

		spare = nil // an idle producer keeps no memory
		f.mu.queue = nil
		f.mu.busy = false
		closed := f.p.ctx.Err() != nil
		f.mu.running = !closed
		f.mu.Unlock()
		if closed {
			return nil
		}

		select {
		case <-f.more:
		case <-f.p.ctx.Done():
		}
	}
}

// call runs the item's barrier, or its remaining callbacks.
func (item *finisherItem) call() {
	if item.barrier != nil {
		item.barrier()
		return
	}
	for item.next < len(item.b.entries) {
		e := &item.b.entries[item.next]
		item.next++ // first, so that a callback that exits the goroutine is not called again
		if e.done != nil {
			e.done(e.record, item.b.err)
		}
	}
	item.b.recycle()
}

// isBusy reports whether callbacks are queued or running.
func (f *producerFinisher) isBusy() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.busy
}

// barrier returns when the callbacks of everything pushed before have run.
func (f *producerFinisher) barrier(ctx context.Context) error {
	f.mu.Lock()
	if !f.mu.busy {
		f.mu.Unlock()
		return nil
	}
	reached := make(chan struct{})
	f.mu.queue = append(f.mu.queue, finisherItem{barrier: func() { close(reached) }})
	f.mu.Unlock()
	select {
	case <-reached:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
