package vfs

import "syscall"

// bootID returns the ID that the kernel generated at boot.
func bootID() string {
	id, err := syscall.Sysctl("kern.bootsessionuuid")
	if err != nil {
		return ""
	}
	return id
}
