//go:build linux || darwin || freebsd

package logdir

import "syscall"

// volumeSize returns the total and the usable bytes of a directory's file system, or -1 if they are unknown.
func volumeSize(dir string) (total, usable int64) {
	var st syscall.Statfs_t
	if syscall.Statfs(dir, &st) != nil {
		return -1, -1
	}
	bytes := func(blocks float64) int64 { return int64(min(max(blocks, 0)*float64(st.Bsize), 1<<62)) } // elastic file systems claim 8 EiB
	return bytes(float64(st.Blocks)), bytes(float64(st.Bavail))
}
