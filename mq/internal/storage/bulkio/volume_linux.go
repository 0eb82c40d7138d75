package bulkio

import (
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"syscall"
)

// These are the statfs types of the file systems on which syncfs is known to equal an fsync of every file. FUSE, for
// example, may ignore syncfs.
const (
	magicExt4 = 0xEF53
	magicXFS  = 0x58465342
)

// sysSyncfs is the number of syncfs, which package syscall lacks; 0 where it is not known.
var sysSyncfs = map[string]uintptr{"amd64": 306, "arm64": 267}[runtime.GOARCH]

// volume is the file system that a directory lies on.
type volume struct {
	dir    *os.File // stays open: syncfs reports the failures since its descriptor was opened
	device uint64
}

// open returns the function that syncs the file system, nil where none can be trusted.
func (v *volume) open(dir string) func() error {
	var kind syscall.Statfs_t
	var st syscall.Stat_t
	usable := sysSyncfs != 0 && reportsFailures()
	if !usable || syscall.Statfs(dir, &kind) != nil || syscall.Stat(dir, &st) != nil {
		return nil
	}
	if kind.Type != magicExt4 && kind.Type != magicXFS {
		return nil
	}

	f, err := os.Open(dir)
	if err != nil {
		return nil
	}
	v.dir = f
	v.device = uint64(st.Dev)
	return v.sync
}

// reportsFailures reports whether the kernel's syncfs returns write errors. It does so for data since Linux 5.8, and
// for metadata since 5.17.
func reportsFailures() bool {
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	var major, minor int
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor) // what cannot be read is 0.0
	return major > 5 || (major == 5 && minor >= 17)
}

func (v *volume) sync() error {
	if _, _, errno := syscall.Syscall(sysSyncfs, v.dir.Fd(), 0, 0); errno != 0 {
		return errno
	}
	// An ext4 without a journal writes its last blocks after it has flushed the drive's cache. This flushes it again.
	return v.dir.Sync()
}

// holds takes the result of a stat, and reports whether the file is on the volume. An operator may have mounted another
// volume below it.
func (v *volume) holds(info fs.FileInfo, err error) bool {
	return err == nil && v.dir != nil && uint64(info.Sys().(*syscall.Stat_t).Dev) == v.device
}

func (v *volume) close() {
	if v.dir != nil {
		_ = v.dir.Close() // nothing was written through it
	}
}
