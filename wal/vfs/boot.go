package vfs

import "strconv"

// Booter is an optional interface of an FS. Boot returns an ID of the machine's current boot, or "" if it is unknown.
// Unsynced writes outlive their process in the page cache and are lost only when the machine goes down. So if two calls
// return the same non-empty ID, everything written between them was kept, unless a Sync failed.
type Booter interface {
	Boot() string
}

// Boot returns the boot ID of fsys, or "" if fsys is not a Booter.
func Boot(fsys FS) string {
	if b, ok := fsys.(Booter); ok {
		return b.Boot()
	}
	return ""
}

// Boot implements Booter. The ID is known on Linux and macOS.
func (osFS) Boot() string { return bootID() }

// Boot implements Booter. A crash clone has another ID than its original.
func (m *Mem) Boot() string { return "memory-" + strconv.Itoa(m.crashes) }

// Boot implements Booter if the wrapped file system does.
func (i *injectFS) Boot() string { return Boot(i.fsys) }
