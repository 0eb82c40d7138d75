package partition

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// directory gives access to the files beside a log.
type directory struct {
	cfg     *Config  // a move changes its Dir and FS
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

// Remove permanently deletes a partition's directory, which must not be open. The caller must know that the files are
// obsolete, for example from the topic's tombstone. A topic's mere absence from ZooKeeper does not prove that.
func Remove(fsys vfs.FS, dir string) error {
	logs := filepath.Join(dir, logDir)
	for _, d := range []string{logs, dir} {
		names, err := fsys.ReadDir(d)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		for _, n := range names {
			if err := removeFile(fsys, filepath.Join(d, n)); err != nil {
				return err
			}
		}
		if err := removeFile(fsys, d); err != nil {
			return err
		}
	}
	return vfs.SyncDir(fsys, filepath.Dir(dir))
}
