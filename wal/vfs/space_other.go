//go:build !(linux || darwin || freebsd)

package vfs

func volumeSpace(dir string) (total, free int64, err error) { return unknownSpace(dir) }
