// Package hashing keeps the checks of passwords to half of the processors, so that a flood of logins leaves the other
// half to the process's work. All gateways and clients of a process share the bound.
package hashing

import (
	"context"
	"runtime"
)

// semaphore bounds the concurrent hashes. It is sized before main runs, because the vivarium command later raises
// GOMAXPROCS above the number of processors. A holder only computes, so a wait here cannot freeze a synctest bubble.
var semaphore = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

// Max returns how many passwords are hashed at a time.
func Max() int { return cap(semaphore) }

// Do waits for a turn and calls hash, which must not block. If ctx ends first, it returns ctx's error.
func Do(ctx context.Context, hash func() error) error {
	select {
	case semaphore <- struct{}{}:
		defer func() { <-semaphore }()
		return hash()
	case <-ctx.Done():
		return ctx.Err()
	}
}
