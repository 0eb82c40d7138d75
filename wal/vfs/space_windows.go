package vfs

import (
	"io/fs"
	"strings"
	"syscall"
	"unsafe"
)

var getDiskFreeSpaceEx = syscall.NewLazyDLL("kernel32.dll").NewProc("GetDiskFreeSpaceExW")

// volumeSpace implements Space for the operating system's file system. Both results respect the user's quota.
func volumeSpace(dir string) (total, free int64, err error) {
	abs, err := extendedPath(dir)
	if err != nil {
		return -1, -1, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	path, err := syscall.UTF16PtrFromString(strings.TrimSuffix(abs, `\`) + `\`) // a UNC path must end in a backslash
	if err != nil {
		return -1, -1, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}

	var available, size uint64
	ok, _, errno := getDiskFreeSpaceEx.Call(
		uintptr(unsafe.Pointer(path)), uintptr(unsafe.Pointer(&available)), uintptr(unsafe.Pointer(&size)), 0)
	if ok == 0 {
		return -1, -1, &fs.PathError{Op: "statfs", Path: dir, Err: errno}
	}
	if size == 0 { // a volume that reports no size is not full
		return unknownSpace(dir)
	}
	return int64(min(size, volumeBytesMax)), int64(min(available, volumeBytesMax)), nil
}
