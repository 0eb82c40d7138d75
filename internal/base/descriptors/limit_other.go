//go:build !unix

package descriptors

import "math"

// Limit is how many descriptors the system allows the process: any number.
func Limit() int { return math.MaxInt }
