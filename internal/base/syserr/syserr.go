// Package syserr classifies the errors of the operating system.
//
// Go's constants such as syscall.ECONNRESET are invented numbers on Windows, which the system never returns. Only the
// simulated disks and networks do. So each class has both those constants and the codes of Windows.
package syserr

import (
	"errors"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// Class is a set of errors that call for the same reaction.
type Class struct{ posix, windows []syscall.Errno }

// The codes of Windows have their numbers and names from winerror.h.
var (
	// Refused means that nothing listens at an address.
	Refused = Class{[]syscall.Errno{syscall.ECONNREFUSED}, []syscall.Errno{
		1225,  // ERROR_CONNECTION_REFUSED
		10061, // WSAECONNREFUSED
	}}

	// HungUp means that the other end has reset or closed a connection or a pipe.
	HungUp = Class{[]syscall.Errno{syscall.ECONNRESET, syscall.EPIPE}, []syscall.Errno{
		64,    // ERROR_NETNAME_DELETED
		109,   // ERROR_BROKEN_PIPE
		232,   // ERROR_NO_DATA
		1236,  // ERROR_CONNECTION_ABORTED
		10053, // WSAECONNABORTED
		10054, // WSAECONNRESET
	}}

	// IO means that a disk has failed to read or write, as at a bad sector.
	IO = Class{[]syscall.Errno{syscall.EIO}, []syscall.Errno{
		23,   // ERROR_CRC
		25,   // ERROR_SEEK
		27,   // ERROR_SECTOR_NOT_FOUND
		29,   // ERROR_WRITE_FAULT
		30,   // ERROR_READ_FAULT
		323,  // ERROR_DATA_CHECKSUM_ERROR
		483,  // ERROR_DEVICE_HARDWARE_ERROR
		1117, // ERROR_IO_DEVICE
		1127, // ERROR_DISK_OPERATION_FAILED
		1392, // ERROR_FILE_CORRUPT
	}}

	// NoSpace means that disk space, a quota or the kernel's memory has run out.
	NoSpace = Class{[]syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.ENOMEM}, []syscall.Errno{
		8,    // ERROR_NOT_ENOUGH_MEMORY
		14,   // ERROR_OUTOFMEMORY
		39,   // ERROR_HANDLE_DISK_FULL
		112,  // ERROR_DISK_FULL
		1295, // ERROR_DISK_QUOTA_EXCEEDED
		1450, // ERROR_NO_SYSTEM_RESOURCES
	}}

	// NoDescriptor means that the process or the system can open no more files or sockets.
	NoDescriptor = Class{[]syscall.Errno{syscall.EMFILE, syscall.ENFILE}, []syscall.Errno{
		4,     // ERROR_TOO_MANY_OPEN_FILES
		10024, // WSAEMFILE
	}}

	// TooLarge means that a file may not grow further.
	TooLarge = Class{[]syscall.Errno{syscall.EFBIG}, []syscall.Errno{
		223, // ERROR_FILE_TOO_LARGE
	}}

	// ReadOnly means that a volume takes no writes.
	ReadOnly = Class{[]syscall.Errno{syscall.EROFS}, []syscall.Errno{
		19, // ERROR_WRITE_PROTECT
	}}

	// InUse means that another process may have a file open, which hinders nothing on Unix.
	InUse = Class{nil, []syscall.Errno{
		5,  // ERROR_ACCESS_DENIED, from a rename over an open file
		32, // ERROR_SHARING_VIOLATION
	}}
)

// Has reports whether err is or wraps an error of the class.
func (c Class) Has(err error) bool {
	return err != nil && c.matches(func(code syscall.Errno) bool { return errors.Is(err, code) })
}

// InText is like Has, for an error of which only the text was kept.
func (c Class) InText(text string) bool {
	return c.matches(func(code syscall.Errno) bool { return strings.Contains(text, code.Error()) })
}

func (c Class) matches(match func(syscall.Errno) bool) bool {
	if runtime.GOOS == "windows" && slices.ContainsFunc(c.windows, match) {
		return true
	}
	return slices.ContainsFunc(c.posix, match)
}
