//go:build !linux

package daemon

import "os"

// isJournal is about systemd's journal, which is Linux's.
func isJournal(*os.File) bool { return false }
