//go:build !darwin

package vfs

import "os"

// reserve does nothing: the logs preallocate by writing zeros.
func reserve(*os.File, int64) error { return nil }
