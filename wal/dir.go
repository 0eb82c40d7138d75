package wal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"reflect"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A new log is durable only when the names of its directory and of all directories above are. A broker creates
// thousands of logs under one parent, so their Flusher remembers the parents whose ancestors have been synced.

// durableDirsMax bounds what a Flusher remembers, whose logs may come and go for years.
const durableDirsMax = 1024

type durableDir struct {
	fs   vfs.FS
	name string
}

// makeDir creates the log's directory durably.
func (l *Log) makeDir() error {
	parent := filepath.Dir(filepath.Clean(l.dir))
	if err := l.syncAncestorsOnce(parent); err != nil {
		return err
	}
	if err := l.fs.MkdirAll(l.dir, 0o700); err != nil { // the call above creates nothing under a durable parent
		return err
	}
	err := l.syncDir(parent)
	if errors.Is(err, fs.ErrPermission) {
		l.warnOnce("wal: the log's parent directory cannot be read, and so cannot be synced; a power failure soon after a log was created may lose the whole log", "dir", parent, "err", err)
		return nil
	}
	return err
}

// syncAncestorsOnce creates and syncs the whole path to the log, unless parent is known to be durable.
func (l *Log) syncAncestorsOnce(parent string) error {
	if l.parentDurable { // the caller has promised that in Config.ParentDurable
		return nil
	}
	if usableAsMapKey := reflect.TypeOf(l.fs).Comparable(); !usableAsMapKey {
		return vfs.MakeDir(l.fs, l.dir)
	}

	f := l.flusher
	key := durableDir{l.fs, parent}
	f.mu.Lock()
	known := f.mu.durable[key]
	f.mu.Unlock()
	if known {
		return nil
	}

	if err := vfs.MakeDir(l.fs, l.dir); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.mu.durable) == durableDirsMax {
		clear(f.mu.durable)
	}
	f.mu.durable[key] = true
	return nil
}

// syncDir makes the names in a directory durable. Where directories cannot be
// synced it does nothing, and says so once for all logs of the Flusher.
func (l *Log) syncDir(name string) error {
	err := l.fs.SyncDir(name)
	switch {
	case err == nil || vfs.OutOfFiles(err): // without a descriptor no sync was tried, so the caller may retry
		return err
	case !vfs.NoDirSync(err): // the sync itself has failed, which no retry can repair
		return &unsyncedError{err}
	}
	l.warnOnce("wal: this file system cannot sync directories; the log survives a power failure only if syncing a file also makes its name durable", "dir", name, "err", err)
	return nil
}
