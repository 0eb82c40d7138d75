//go:build !(linux || darwin || freebsd)

package logdir

// volumeSize does not know the size of a file system here.
func volumeSize(string) (total, usable int64) { return -1, -1 }
