//go:build !(linux || darwin || freebsd || windows)

package vfs

// volumeSpace implements Space on systems where this package cannot measure a volume. It always fails.
func volumeSpace(dir string) (total, free int64, err error) { return unknownSpace(dir) }
