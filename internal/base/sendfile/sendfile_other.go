//go:build !linux

package sendfile

import (
	"io"
	"os"
)

const supported = false

// Send sends nothing on this system.
func Send(io.Writer, *os.File, int64, int64) (sent int64) { return 0 }
