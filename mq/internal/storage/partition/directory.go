package partition

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A partition's directory has the wal's files in the subdirectory logDir, and beside it small files such as the meta
// file and the checkpoints. Any other file, such as an operator's note, is "foreign" and is never deleted. So removals
// use sweep.Dir, which deletes only the files that its callback selects, and then the directory if that is empty.

// directory gives access to the files beside a log.
type directory struct {
	cfg     *Config  // its Dir and FS change when the partition moves to another data directory
	listing []string // the names in the directory while Open recovers the log; otherwise nil
}

func (d *directory) path(name string) string { return filepath.Join(d.cfg.Dir, name) }

// lacks reports whether a file is known to be absent. Most logs lack most of the small files, and during recovery one
// listing is cheaper than a failed open for each use of them.
func (d *directory) lacks(name string) bool {
	return d.listing != nil && !slices.Contains(d.listing, name)
}

// removeFile removes a file that may not exist.
func removeFile(fsys vfs.FS, name string) error {
	if err := fsys.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// isOwnFile reports whether a partition may have a file of this name, in its log or beside it.
func isOwnFile(name string) bool {
	own := []string{metaFile, newFile, stateFile, oldStateFile, inheritedFile, agesFile, DamagedFile, packfs.MarkerTempName}
	return name == keysFile || sweep.LogFile(name) || slices.Contains(own, sweep.WithoutTemp(name))
}

// Remove permanently deletes a partition's directory, which must not be open. The caller must know that the files are
// obsolete, for example from the topic's tombstone. A topic's mere absence from ZooKeeper does not prove that. Foreign
// files stay, with the directories that hold them.
func Remove(fsys vfs.FS, dir string) error {
	if err := sweep.Dir(fsys, filepath.Join(dir, logDir), sweep.LogFile); err != nil {
		return err
	}
	if err := sweep.Dir(fsys, dir, isOwnFile); err != nil {
		return err
	}
	return vfs.SyncDir(fsys, filepath.Dir(dir))
}

// HasLog reports whether a partition's directory has files of a log. It also returns true if the log's directory exists
// but cannot be listed.
func HasLog(fsys vfs.FS, dir string) bool {
	names, err := fsys.ReadDir(filepath.Join(dir, logDir))
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	return slices.ContainsFunc(names, sweep.LogFile)
}

// OnlyForeign reports whether a directory has foreign files and none of a partition, as Remove may leave it.
func OnlyForeign(fsys vfs.FS, dir string) bool {
	names, err := fsys.ReadDir(dir)
	if err != nil || slices.ContainsFunc(names, isOwnFile) {
		return false
	}
	if !slices.Contains(names, logDir) {
		return len(names) > 0
	}
	names, err = fsys.ReadDir(filepath.Join(dir, logDir))
	return err == nil && len(names) > 0 && !slices.ContainsFunc(names, sweep.LogFile)
}
