//go:build linux && !(386 || amd64 || arm64 || riscv64 || loong64 || ppc64le || mips64le || s390x)

package vfs

import "syscall"

// fadvise fails: the system call takes other arguments on these architectures.
func fadvise(int, int) error { return syscall.ENOSYS }
