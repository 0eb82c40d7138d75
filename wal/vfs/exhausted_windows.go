package vfs

import "syscall"

// These errors mean that a resource has run out; see OutOfFiles and Exhausted. The numbers are, in order:
// ERROR_TOO_MANY_OPEN_FILES, ERROR_NOT_ENOUGH_MEMORY, ERROR_HANDLE_DISK_FULL,
// ERROR_DISK_FULL, ERROR_DISK_QUOTA_EXCEEDED, ERROR_NO_SYSTEM_RESOURCES.
var (
	noDescriptor = []error{syscall.Errno(4), syscall.EMFILE, syscall.ENFILE}
	noSpace      = []error{syscall.Errno(8), syscall.Errno(39), syscall.Errno(112), syscall.Errno(1295), syscall.Errno(1450), syscall.ENOSPC}
)

// inUse reports whether err means that another process has the file open: ERROR_ACCESS_DENIED, from a rename over an
// open file, or ERROR_SHARING_VIOLATION.
func inUse(err error) bool { return isOneOf(err, []error{syscall.Errno(5), syscall.Errno(32)}) }
