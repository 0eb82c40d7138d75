//go:build !unix

package descriptors

import "math"

// Limit returns the process's limit on file descriptors. This system has none.
func Limit() int { return math.MaxInt }
