//go:build linux || darwin || freebsd

package logdir

import "syscall"

// volumeSize returns the bytes of the file system that has a directory, and how many of them the process can still use; -1 if that is not known.
func volumeSize(dir string) (total, usable int64) {
	var st syscall.Statfs_t
	if syscall.Statfs(dir, &st) != nil {
		return -1, -1
	}
	bytes := func(blocks float64) int64 { return int64(min(max(blocks, 0)*float64(st.Bsize), 1<<62)) } // elastic ones claim 8 EiB
	return bytes(float64(st.Blocks)), bytes(float64(st.Bavail))
}
