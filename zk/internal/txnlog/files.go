package txnlog

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const readOnly = os.O_RDONLY

func (s *Store) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

// readSmall reads a file that holds a few numbers. A file of more than limit bytes is damaged.
func readSmall(fsys vfs.FS, path string, limit int64) ([]byte, error) {
	data, err := vfs.ReadFile(fsys, path, limit)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return data, err
	}
	if size, serr := fileSize(fsys, path); serr == nil && size > limit {
		return nil, &Damage{Path: path, Err: err}
	}
	return nil, classify(path, err) // an unreadable sector is damage too, but a missing permission is not
}

// dirs returns the directories that hold the server's files.
func (s *Store) dirs() []string {
	if !s.hasLogDir() {
		return []string{s.cfg.Dir}
	}
	return []string{s.cfg.Dir, s.cfg.LogDir}
}

func (s *Store) logPath() string { return filepath.Join(cmp.Or(s.cfg.LogDir, s.cfg.Dir), logDir) }

// hasLogDir reports whether the log is kept outside of Config.Dir.
func (s *Store) hasLogDir() bool {
	return s.cfg.LogDir != "" && filepath.Clean(s.cfg.LogDir) != filepath.Clean(s.cfg.Dir)
}

// writeFile replaces a file, durably, with what write produces. It syncs as it goes (R32).
func (s *Store) writeFile(name string, write func(io.Writer) error) error {
	err := vfs.ReplaceFile(s.cfg.FS, name, func(f vfs.File) error {
		w := bufio.NewWriterSize(writeback.NewStream(f), 256<<10)
		if err := write(w); err != nil {
			return err
		}
		return w.Flush()
	})
	if err != nil {
		return errors.Join(err, s.remove(name+tempSuffix)) // ReplaceFile may have left its temporary file
	}
	return nil
}

// writeMarker durably creates an empty file, unless it exists.
func writeMarker(fsys vfs.FS, path string) error {
	f, err := fsys.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	return vfs.SyncName(fsys, path)
}

// remove removes a file, if it exists.
func (s *Store) remove(name string) error {
	err := s.cfg.FS.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// removeAll removes a file, or the directory of a log.
func (s *Store) removeAll(path string) error {
	if _, err := s.cfg.FS.ReadDir(path); err != nil { // not a directory
		return s.remove(path)
	}
	return sweep.Dir(s.cfg.FS, path, sweep.LogFile)
}

func fileSize(fsys vfs.FS, path string) (int64, error) {
	f, err := fsys.OpenFile(path, readOnly, 0)
	if err != nil {
		return 0, err
	}
	size, err := f.Size()
	return size, errors.Join(err, f.Close())
}
