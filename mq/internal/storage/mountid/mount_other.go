//go:build !linux

package mountid

// ID is empty: the system does not tell.
func ID(string) string { return "" }

// File is empty: the system does not tell.
func File(string) string { return "" }
