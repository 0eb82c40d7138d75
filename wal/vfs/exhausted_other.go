//go:build !windows

package vfs

import "syscall"

var (
	noDescriptor = []error{syscall.EMFILE, syscall.ENFILE}
	noSpace      = []error{syscall.ENOSPC, syscall.EDQUOT, syscall.ENOMEM}
)
