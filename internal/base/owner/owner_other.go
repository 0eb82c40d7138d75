//go:build !unix

// Package owner has what root makes belong to whom it is made for.
package owner

import "github.com/vivarium-go/vivarium/wal/vfs"

// Keep does nothing: who may use a file is inherited from its directory.
func Keep(vfs.FS, ...string) (give func() error) { return func() error { return nil } }
