package logdir

import (
	"errors"
	"io/fs"
	"os"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Unsynced records survive the end of a process in the page cache, but not a restart of the machine, a new mount or a
// failed write. So the files "boot" and "mount" hold the ids of the boot and the mount under which the logs were last
// written. Invariant: they match the present ids only while no unsynced records can have been lost unnoticed.
//
//  1. A start compares the files with the present boot and mount. Where the system names no boot, they never match.
//  2. If they differ, the broker leaves the ISRs of its relaxed topics, which acknowledge records before they are
//     synced. Then NoteBoot writes the files.
//  3. After a failed write, NoteFailedWrite removes the file boot. So does noteFailedSync.

// bootBytesMax bounds the files boot and mount when they are read.
const bootBytesMax = 1 << 10

// loadBoot finds out whether the page cache has survived. A boot file that is missing or unreadable counts as another
// boot.
func (d *Dir) loadBoot() {
	savedBoot, _ := vfs.ReadFile(d.fs, d.name(bootFile), bootBytesMax)
	savedMount, err := vfs.ReadFile(d.fs, d.name(mountFile), bootBytesMax)
	noMountFile := errors.Is(err, fs.ErrNotExist) // an earlier release ran here, or the system does not name its mounts
	sameBoot := len(savedBoot) > 0 && string(savedBoot) == vfs.Boot(d.fs)
	sameMount := string(savedMount) == d.mount
	d.pageCacheSurvived = sameBoot && (noMountFile || (err == nil && sameMount))
	d.bootRecorded = d.pageCacheSurvived && sameMount // NoteBoot has nothing to write
}

// PageCacheSurvived reports whether all that the last process wrote is there, synced or not: since then the machine has
// not gone down, and the disk has neither failed nor been mounted anew.
func (d *Dir) PageCacheSurvived() bool { return d.pageCacheSurvived }

// NoteBoot records the boot during which partitions are written from now on. The broker calls it before the
// first append, but after it has left the ISRs of the replicas that may have lost records. If it crashes before that,
// the next start must find the old boot and leave them.
func (d *Dir) NoteBoot() error {
	boot := vfs.Boot(d.fs)
	switch {
	case d.bootRecorded:
		return nil
	case boot == "":
		return d.forgetBoot()
	}

	if err := d.noteMount(); err != nil {
		return err
	}
	if err := d.writeBoot(boot); err != nil {
		return err
	}
	if d.writeFailed.Load() { // NoteFailedWrite may have removed the file before it was written here
		return d.forgetBoot()
	}
	return nil
}

// writeBoot needs no sync. A crash that loses or tears the file also empties the page cache, and that is just what the
// next start concludes from such a file.
func (d *Dir) writeBoot(boot string) error {
	f, err := d.fs.OpenFile(d.name(bootFile), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(boot), 0)
	return errors.Join(err, f.Close())
}

func (d *Dir) noteMount() error {
	if d.mount != "" {
		return vfs.WriteFile(d.fs, d.name(mountFile), []byte(d.mount))
	}
	return ignoreNotExist(d.fs.Remove(d.name(mountFile)))
}

// NoteFailedWrite records that a write or sync has failed. The system may still show the data that it could not write,
// and drop it later, even while the machine runs. So the next start behaves as if the machine had gone down.
func (d *Dir) NoteFailedWrite() error {
	d.ProbeSoon()
	if d.writeFailed.Swap(true) {
		return nil
	}
	return d.forgetBoot()
}

// noteFailedSync removes the file boot when the sync of a segment has failed. A log also syncs unasked, and its
// partition learns of that failure only with the next append, which the process may not live to see. The removal goes
// past the journal, whose own sync may be the caller.
func (d *Dir) noteFailedSync() {
	d.ProbeSoon()
	_ = d.directFS.Remove(d.name(bootFile)) // a disk that refuses this fails the probe too
}

// forgetBoot removes the file boot. The removal need not be durable: after a power failure the boot differs anyway.
func (d *Dir) forgetBoot() error {
	return ignoreNotExist(d.fs.Remove(d.name(bootFile)))
}
