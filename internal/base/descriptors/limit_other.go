//go:build !unix

package descriptors

import (
	"math"
	"net"
)

// Limit returns the process's limit on file descriptors. This system has none.
func Limit() int { return math.MaxInt }

// descriptorNumber returns 0: this system's handles say nothing about how many are in use.
func descriptorNumber(net.Conn) int { return 0 }
