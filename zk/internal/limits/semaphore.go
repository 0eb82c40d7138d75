package limits

import "context"

// Semaphore is a counting semaphore.
type Semaphore struct{ slots chan struct{} }

// NewSemaphore returns a semaphore with n free slots.
func NewSemaphore(n int) *Semaphore { return &Semaphore{slots: make(chan struct{}, n)} }

// TryAcquire takes a slot if one is free.
func (s *Semaphore) TryAcquire() bool {
	select {
	case s.slots <- struct{}{}:
		return true
	default:
		return false
	}
}

// Acquire waits for a slot. It returns false if ctx ends first.
func (s *Semaphore) Acquire(ctx context.Context) bool {
	select {
	case s.slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// Release frees an acquired slot.
func (s *Semaphore) Release() { <-s.slots }

// AcquireAll acquires every slot as it becomes free, so that no more requests are admitted. It returns early if ctx
// ends. Calls must not overlap.
func (s *Semaphore) AcquireAll(ctx context.Context) {
	for range cap(s.slots) {
		if !s.Acquire(ctx) {
			return
		}
	}
}

// InUse returns the number of acquired slots.
func (s *Semaphore) InUse() int { return len(s.slots) }
