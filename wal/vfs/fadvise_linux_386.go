package vfs

import "syscall"

// fadvise calls posix_fadvise(2) for the whole file. The offset takes two arguments here.
func fadvise(fd, advice int) error {
	if _, _, e := syscall.Syscall6(syscall.SYS_FADVISE64, uintptr(fd), 0, 0, 0, uintptr(advice), 0); e != 0 {
		return e
	}
	return nil
}
