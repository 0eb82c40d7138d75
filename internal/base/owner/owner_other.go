//go:build !unix

// Package owner gives files that root creates in a data directory to that directory's owner, so that the server can
// open them.
package owner

import "github.com/vivarium-go/vivarium/wal/vfs"

// Keep does nothing on this system, where a file inherits its permissions from its directory.
func Keep(vfs.FS, ...string) (give func() error) { return func() error { return nil } }
