//go:build !windows

package vfs

import "syscall"

// These errors mean that a resource has run out; see OutOfFiles and Exhausted.
var (
	noDescriptor = []error{syscall.EMFILE, syscall.ENFILE}
	noSpace      = []error{syscall.ENOSPC, syscall.EDQUOT, syscall.ENOMEM}
)
