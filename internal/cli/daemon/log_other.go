//go:build !linux

package daemon

import "os"

// isJournal returns false: systemd's journal exists only on Linux.
func isJournal(*os.File) bool { return false }
