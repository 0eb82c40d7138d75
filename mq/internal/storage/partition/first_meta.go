package partition

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The meta file holds a partition's topic id, log start and dirty flag. A new partition's values are known without it,
// so its first meta file is written without a sync, which speeds up the first append. An empty file, newFile, tells
// Open to assume those values if a crash has torn the meta file. Invariant: while that can happen, newFile is durable.
//
//  1. beginMeta creates both files empty, and syncs their names with that of the log's directory. It then writes meta.
//  2. readMetaFile returns the first content for a torn meta file if newFile exists. A missing one remains damage.
//  3. replaceMeta durably writes another content, and then removes newFile.

// firstMeta returns the content that newFile stands for.
func firstMeta(topicID [16]byte) meta { return meta{topicID: topicID, dirty: true} }

// beginMeta gives a new partition its first meta file.
func (d *directory) beginMeta() error {
	for _, name := range []string{newFile, metaFile} {
		if err := d.writeUnsynced(name, nil); err != nil {
			return err
		}
	}
	// A topic with flush.messages above 1 may never sync its log. After a loss of power, only these two files then show
	// that the partition had records, which may be lost (R9 in .github/IDS.md). One sync covers both names.
	if err := vfs.SyncName(d.cfg.FS, d.path(metaFile)); err != nil {
		return err
	}
	first := firstMeta(d.cfg.TopicID)
	return d.writeUnsynced(metaFile, first.encode())
}

func (d *directory) writeUnsynced(name string, data []byte) error {
	f, err := d.cfg.FS.OpenFile(d.path(name), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if len(data) > 0 {
		_, err = f.WriteAt(data, 0)
	}
	return errors.Join(err, f.Close())
}

// readMetaFile returns the content of a partition's meta file. If a new partition's file is torn, it returns the
// encoding of firstMeta instead, and sets derived.
func readMetaFile(fsys vfs.FS, dir string, topicID [16]byte) (b []byte, derived bool, err error) {
	b, err = vfs.ReadFile(fsys, filepath.Join(dir, metaFile), smallFileMax)
	if err != nil || checksumFits(b) {
		return b, false, err
	}

	names, err := fsys.ReadDir(dir)
	if err != nil {
		return nil, false, err
	}
	unfinished := len(b) == 0 && !HasLog(fsys, dir) // a crash came before the sync of beginMeta
	if !unfinished && !slices.Contains(names, newFile) {
		return b, false, nil // real damage, which the caller finds when it decodes b
	}
	first := firstMeta(topicID)
	return first.encode(), true, nil
}

// checksumFits reports whether b is a complete file with a valid checksum. To test nothing else, it expects b's own
// first four bytes as the magic, and accepts every format version.
func checksumFits(b []byte) bool {
	_, _, err := unframeFile(string(b[:min(4, len(b))]), math.MaxUint8, b)
	return !errors.Is(err, ErrCorrupt)
}

// replaceMeta durably replaces a partition's meta file.
func replaceMeta(fsys vfs.FS, dir string, b []byte) error {
	if err := vfs.WriteFile(fsys, filepath.Join(dir, metaFile), b); err != nil {
		return err
	}
	if err := vfs.Remove(fsys, filepath.Join(dir, newFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
