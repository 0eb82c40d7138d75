//go:build !linux

package uncached

import (
	"io"
	"os"
)

// Reader returns f: this system reads through its cache.
func Reader(f *os.File) io.ReaderAt { return f }
