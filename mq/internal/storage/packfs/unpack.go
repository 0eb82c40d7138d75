package packfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A packed directory exists only in memory and in a shared journal. Unpack turns it into real files, even while they
// are open. One of its files, Config.MarkerFile, commits that move. Invariant: a directory on the disk that has the
// marker file is complete, and overrides the journal.
//
//  1. Unpack syncs the journal, and removes what an earlier attempt has left.
//  2. It writes and syncs all files, and then renames the marker file into place.
//  3. It switches the open files to their copies, and drops the directory from the journal.

// MarkerTempName is the marker file's name while it is written.
const MarkerTempName = "unpacking"

// Unpack moves the directory to the disk, durably. After an error it is packed as before.
func (d *Dir) Unpack() error {
	if !d.lockIfPacked() {
		return nil
	}
	defer d.unlockAndTrim()

	// Without this sync a crash could leave half a copy of a directory that the journal does not know.
	if err := d.sync(); err != nil {
		return err
	}
	if err := d.removeStaleCopy(); err != nil {
		return err
	}

	// If a step below fails, the copy must be removed before the next change, or it could override the journal. After a
	// success the flag stays set, but only packed directories heed it.
	d.staleCopy = true
	if err := d.copy(); err != nil {
		return err
	}

	if err := d.redirect(); err != nil {
		return err
	}
	d.fs.journal.forget(d.name)
	d.apply(noRecord, change{kind: dropDir}) // empties the tree in memory; no sync has to wait for that
	return nil
}

// copy writes the tree to the disk.
func (d *Dir) copy() error {
	f := d.fs
	if d.tree.find(f.cfg.MarkerFile) == nil {
		return &fs.PathError{Op: "unpack", Path: d.path(f.cfg.MarkerFile), Err: fs.ErrNotExist}
	}

	pending := unsynced{disk: f.disk, dirs: []string{f.path(), filepath.Dir(d.path(".")), d.path(".")}}
	err := d.writeAndSync(&pending)
	if err := errors.Join(err, pending.close()); err != nil {
		return err
	}
	return vfs.Rename(f.disk, d.path(MarkerTempName), d.path(f.cfg.MarkerFile))
}

// writeAndSync makes a durable copy of the tree, in which the marker file has its temporary name.
func (d *Dir) writeAndSync(pending *unsynced) error {
	f := d.fs
	if err := f.disk.MkdirAll(d.path("."), 0o700); err != nil {
		return err
	}
	for _, n := range d.tree {
		name := n.name
		if name == f.cfg.MarkerFile {
			name = MarkerTempName
		}
		if err := pending.write(n, d.path(name)); err != nil {
			return err
		}
	}

	// SyncAll is told how many syncs are due, and may sync the whole file system instead.
	if f.cfg.SyncAll != nil && f.cfg.SyncAll(d.path("."), len(pending.files)+len(pending.dirs)) {
		return nil
	}
	return pending.sync()
}

// unsynced is what copy has written and not yet synced. The files stay open, because the kernel may report a failed
// write-back only to descriptors that were open at the time.
type unsynced struct {
	disk  vfs.FS
	files []vfs.File
	dirs  []string
}

// write creates a file or a subdirectory. Hundreds of copies may be under way, so each keeps at most three files open,
// and fewer in a process that has few descriptors.
func (u *unsynced) write(n *node, name string) error {
	if n.isDir {
		u.dirs = append(u.dirs, name)
		return u.disk.MkdirAll(name, 0o700)
	}

	openMax := min(1+descriptors.Burst()/32, 3) // 1 below 2,048 descriptors, and 3 from 4,096 on
	if len(u.files) == openMax {
		oldest := u.files[0]
		u.files = u.files[1:]
		if err := errors.Join(oldest.Sync(), oldest.Close()); err != nil {
			return err
		}
	}

	f, err := u.disk.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	u.files = append(u.files, f)
	if _, err := f.WriteAt(n.data, 0); err != nil {
		return err
	}
	if n.size > int64(len(n.data)) { // n.data leaves out the zeros at the end of the file
		return f.Truncate(n.size)
	}
	return nil
}

func (u *unsynced) sync() error {
	for _, f := range u.files {
		if err := f.Sync(); err != nil {
			return err
		}
	}
	for _, dir := range u.dirs {
		if err := vfs.SyncDir(u.disk, dir); err != nil {
			return err
		}
	}
	return nil
}

func (u *unsynced) close() (err error) {
	for _, f := range u.files {
		err = errors.Join(err, f.Close())
	}
	return err
}

// save writes one node and syncs it.
func (n *node) save(disk vfs.FS, name string) error {
	u := unsynced{disk: disk}
	if err := u.write(n, name); err != nil {
		return errors.Join(err, u.close())
	}
	return errors.Join(u.sync(), u.close())
}

// redirect switches the open files to their copies: all of them, or none.
func (d *Dir) redirect() error {
	f := d.fs
	f.mu.Lock()
	open := slices.Clone(d.openFiles)
	f.mu.Unlock()

	copies := map[*file]vfs.File{}
	defer func() {
		for _, unused := range copies {
			_ = unused.Close()
		}
	}()
	for _, h := range open {
		if removed := h.node.name == ""; removed {
			continue
		}
		onDisk, err := f.disk.OpenFile(d.path(h.node.name), h.access, 0)
		if err != nil {
			return err
		}
		copies[h] = onDisk
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	for _, h := range d.openFiles { // some may have been closed meanwhile
		if onDisk := copies[h]; onDisk != nil {
			h.onDisk.Store(&onDisk)
			h.node.data = nil
			delete(copies, h)
		}
	}
	return nil
}

// removeStaleCopy removes what a failed Unpack has left, durably. The marker file goes first.
func (d *Dir) removeStaleCopy() error {
	if !d.staleCopy {
		return nil
	}
	disk := d.fs.disk
	dir := d.path(".")
	for _, step := range []func() error{
		func() error { return vfs.Remove(disk, d.path(d.fs.cfg.MarkerFile)) },
		func() error { return vfs.SyncDir(disk, dir) }, // an earlier attempt may have failed to sync
		func() error { return d.fs.cfg.RemoveCopy(disk, dir) },
		func() error { return vfs.SyncDir(disk, filepath.Dir(dir)) },
	} {
		if err := step(); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	d.staleCopy = false
	return nil
}
