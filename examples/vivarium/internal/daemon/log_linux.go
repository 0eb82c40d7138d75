package daemon

import (
	"fmt"
	"os"
	"syscall"
)

// isJournal says whether systemd's journal reads f: $JOURNAL_STREAM has the device and
// the inode of what it reads.
func isJournal(f *os.File) bool {
	info, err := f.Stat()
	if err != nil {
		return false
	}
	at, ok := info.Sys().(*syscall.Stat_t)
	return ok && os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", at.Dev, at.Ino)
}
