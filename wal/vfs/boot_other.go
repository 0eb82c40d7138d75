//go:build !linux && !darwin && !windows

package vfs

// bootID returns "": the standard library has no call for it on this system.
func bootID() string { return "" }
