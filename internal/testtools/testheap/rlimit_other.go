//go:build !linux || race

package testheap

import "errors"

// canCap is false because only Linux applies RLIMIT_DATA to Go's heap, and the race detector multiplies the memory.
const canCap = false

func capGrowth(int) error { return errors.ErrUnsupported }
