package reserve

import (
	"os"
	"syscall"
)

// allocate extends f from one size to another without writing, and reports whether the file system has really reserved
// the blocks. Some file systems accept fallocate and reserve nothing. f may be nil.
func allocate(f *os.File, from, to int64) bool {
	if f == nil {
		return false
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return false
	}
	done := false
	_ = raw.Control(func(fd uintptr) { // if it fails, nothing is done
		var st syscall.Stat_t
		done = syscall.Fallocate(int(fd), 0, from, to-from) == nil && syscall.Fstat(int(fd), &st) == nil && st.Blocks*512 >= to
		if !done {
			_ = syscall.Ftruncate(int(fd), from) // a part may have been added; the caller writes over it in any case
		}
	})
	return done
}
