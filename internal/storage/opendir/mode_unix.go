//go:build unix

package opendir

import (
	"io/fs"
	"syscall"
)

func isOpen(info fs.FileInfo) bool { return info.Mode()&0o002 != 0 && info.Mode()&fs.ModeSticky == 0 }

func ownerAndLinks(info fs.FileInfo) (owner, links int) {
	st := info.Sys().(*syscall.Stat_t)
	return int(st.Uid), int(st.Nlink)
}
