package daemon

import (
	"fmt"
	"os"
	"syscall"
)

// isJournal reports whether systemd's journal reads f, that is, whether $JOURNAL_STREAM has f's device and inode.
func isJournal(f *os.File) bool {
	info, err := f.Stat()
	if err != nil {
		return false
	}
	at, ok := info.Sys().(*syscall.Stat_t)
	return ok && os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", at.Dev, at.Ino)
}
