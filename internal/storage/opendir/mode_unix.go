//go:build unix

package opendir

import (
	"io/fs"
	"syscall"
)

// isOpen reports whether any user can replace the files in a directory: it is world-writable, and lacks the sticky bit
// that would restrict each user to their own files.
func isOpen(info fs.FileInfo) bool { return info.Mode()&0o002 != 0 && info.Mode()&fs.ModeSticky == 0 }

// ownerAndLinks returns the user id of a file's owner, and the file's number of hard links.
func ownerAndLinks(info fs.FileInfo) (owner, links int) {
	st := info.Sys().(*syscall.Stat_t)
	return int(st.Uid), int(st.Nlink)
}
