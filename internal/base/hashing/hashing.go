// Package hashing keeps the checks of passwords to half of the processors, so that a flood of logins leaves the other
// half to the process's work. All gateways and clients of a process share the bound.
package hashing

import (
	"context"
	"runtime"
)

// turns is sized before main runs. The command then raises GOMAXPROCS above the number of processors, for the threads
// that wait for the disk. A holder only computes, so a wait here cannot freeze a synctest bubble.
var turns = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

// Max returns how many passwords are hashed at a time.
func Max() int { return cap(turns) }

// Do waits for a turn and calls hash, which must not block. If ctx ends first, it returns ctx's error.
func Do(ctx context.Context, hash func() error) error {
	select {
	case turns <- struct{}{}:
		defer func() { <-turns }()
		return hash()
	case <-ctx.Done():
		return ctx.Err()
	}
}
