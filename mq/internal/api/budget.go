package api

import (
	"sync"
)

// budget is a bounded number of bytes that many goroutines share.
type budget struct {
	mu     sync.Mutex
	free   *sync.Cond
	left   int64
	max    int64
	closed bool
}

func (b *budget) init(n int64) {
	b.left = n
	b.max = n
	b.free = sync.NewCond(&b.mu)
}

// take waits for n bytes, or for the whole budget if that is smaller. It returns false if the budget is closed.
func (b *budget) take(n int64) bool {
	n = min(n, b.max)
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.left < n && !b.closed {
		b.free.Wait()
	}
	b.left -= n
	return !b.closed
}

// takeUpTo takes up to n bytes without waiting, and returns how many it took.
func (b *budget) takeUpTo(n int64) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	n = max(min(n, b.left), 0)
	b.left -= n
	return n
}

// tryTake takes n bytes if that needs no wait, and reports whether it did.
func (b *budget) tryTake(n int64) bool {
	if n == 0 {
		return true
	}
	got := b.takeUpTo(n)
	if got < n {
		b.put(got)
	}
	return got == n
}

// put returns n bytes to the budget.
func (b *budget) put(n int64) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	b.left += min(n, b.max) // take has capped n in the same way
	b.mu.Unlock()
	b.free.Broadcast()
}

// close makes waiting and later calls of take fail.
func (b *budget) close() {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.free.Broadcast()
}
