package vfs

import (
	"os"
	"strings"
)

// bootID returns the ID that the kernel generated at boot.
func bootID() string {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "" // a container without /proc
	}
	return strings.TrimSpace(string(id))
}
