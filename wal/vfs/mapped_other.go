//go:build !linux

package vfs

// mapWrites changes nothing: other systems do not promise that Sync covers a mapping.
func mapWrites(f osFile) File { return f }
