package mountid

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// ID returns a text that stays the same, within one boot, for as long as the file system of a directory stays mounted.
// It is empty where the system does not tell.
//
// The kernel makes an entry in /sys/fs for each superblock of ext4, XFS and F2FS, and one in /sys/class/bdi for each
// disk and each mount of NFS or FUSE. It does not reuse their inode numbers. The id of the mount itself would not do:
// each start of a container binds the volume anew, which loses nothing.
func ID(dir string) string {
	var st syscall.Stat_t
	if syscall.Stat(dir, &st) != nil {
		return ""
	}

	dev := uint64(st.Dev)
	major := dev>>8&0xfff | dev>>32&0xfffff000
	minor := dev&0xff | dev>>12&0xffffff00
	device := fmt.Sprintf("%d:%d", major, minor)
	entries := []string{"/sys/class/bdi/" + device}
	if target, err := os.Readlink("/sys/dev/block/" + device); err == nil {
		for _, kind := range []string{"ext4", "xfs", "f2fs"} {
			entries = append(entries, filepath.Join("/sys/fs", kind, filepath.Base(target)))
		}
	}

	var id strings.Builder
	for _, entry := range entries {
		if syscall.Stat(entry, &st) == nil {
			fmt.Fprintf(&id, "%s %d\n", entry, st.Ino)
		}
	}
	return id.String()
}

// File returns a text that no other open file has within one boot, not even a copy. It is empty where the system does
// not tell.
func File(name string) string {
	var st syscall.Stat_t
	if syscall.Stat(name, &st) != nil {
		return ""
	}
	return fmt.Sprint(st.Dev, st.Ino)
}
