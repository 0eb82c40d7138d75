package partition

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// DamagedFile is the mark of known damage in a partition's directory. It holds the cause as text.
const DamagedFile = "damaged"

// IsDamage reports whether an error says that stored bytes are wrong or cannot be read back. Trying again does not
// help; another copy may.
func IsDamage(err error) bool { return errors.Is(err, ErrCorrupt) || packfs.IsDamage(err) }

// Create makes an empty partition in a directory of its own. That overrides what a journal may hold of it.
func Create(cfg Config) error {
	if err := vfs.MakeDir(cfg.FS, cfg.Dir); err != nil {
		return err
	}
	m := meta{topicID: cfg.TopicID}
	return vfs.WriteFile(cfg.FS, filepath.Join(cfg.Dir, metaFile), m.encode())
}

// Damage returns the cause that the partition's mark names, or nil if it has no mark. err says that the mark could not
// be read.
func (p *Partition) Damage() (cause, err error) {
	err = p.withMark(func(fsys vfs.FS, name string) error {
		text, err := vfs.ReadFile(fsys, name, smallFileMax)
		if string(text) == salvagedText {
			cause = ErrSalvaged
		} else if err == nil || IsDamage(err) {
			cause = fmt.Errorf("%w, as was found earlier: %q", ErrCorrupt, text)
		}
		return err
	})
	if cause != nil || errors.Is(err, fs.ErrNotExist) {
		return cause, nil
	}
	return nil, err
}

// MarkDamaged records durably that the partition's files are damaged. It may be called from Config.OnError.
func (p *Partition) MarkDamaged(cause error) error {
	return p.withMark(func(fsys vfs.FS, name string) error {
		if err := vfs.MakeDir(fsys, filepath.Dir(name)); err != nil {
			return err
		}
		text := cause.Error()
		return vfs.WriteFile(fsys, name, []byte(text[:min(len(text), smallFileMax)]))
	})
}

// ClearDamage removes the mark.
func (p *Partition) ClearDamage() error { return p.withMark(removeFile) }

// withMark calls fn with the name of the mark, unless the partition is closed.
func (p *Partition) withMark(fn func(fsys vfs.FS, name string) error) error {
	p.damageMu.lock()
	defer p.damageMu.unlock()
	p.mu.Lock()
	fsys, name, closed := p.cfg.FS, p.dir.path(DamagedFile), p.mu.closed
	p.mu.Unlock()
	if closed {
		return ErrClosed
	}
	return fn(fsys, name)
}

// SealDamage lets a damaged log go on: new batches get a new segment, and a start after a kill need not read the old
// ones.
func (p *Partition) SealDamage() error {
	if err := p.markDirty(); err != nil {
		return err
	}
	l, err := p.wal()
	if err == nil {
		err = l.Roll()
	}
	if err != nil {
		return err
	}
	p.unsettled.Add(1)
	return p.Settle()
}

// Scrub verifies about bytesMax of the log's files, from the batch at or after an offset on. It returns the offset at
// which to go on and how many bytes it has read. At the log's end it returns io.EOF, after it has checked the small
// files: those that are damaged it writes anew from memory. IsDamage tells damage from other errors.
func (p *Partition) Scrub(from int64, bytesMax int) (next, read int64, err error) {
	if err := p.usable(); err != nil {
		return from, 0, err
	}
	l, err := p.wal()
	if err != nil {
		return from, 0, err
	}

	key, read, err := l.Scrub(uint64(from), bytesMax)
	switch {
	case errors.Is(err, io.EOF):
		if failed := p.mendFiles(); failed != nil {
			err = failed
		}
	case err != nil && p.interrupted(err):
		err = nil
	}
	return int64(key), read, err
}

// HasFiles reports whether the partition has a directory, and packed whether that is in a journal.
func (p *Partition) HasFiles() (has, packed bool) {
	p.changeMu.lock()
	defer p.changeMu.unlock()
	return p.exists, p.cfg.Pack.Find(p.cfg.Dir) != nil
}

// mendFiles replaces the damaged files beside the log.
func (p *Partition) mendFiles() error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	if has, _ := p.HasFiles(); !has || p.usable() != nil {
		return p.usable()
	}

	for _, f := range []struct {
		name   string
		needed bool
		decode func([]byte) error
		mend   func() error
	}{
		{metaFile, true, errorOf(decodeMeta), func() error { return p.writeMeta(p.meta) }},
		{oldStateFile, false, errorOf(decodeState), func() error { return removeFile(p.cfg.FS, p.dir.path(oldStateFile)) }},
		{stateFile, false, errorOf(decodeState), func() error {
			p.checkpoints.newest = -1 // the damaged file must not replace the older checkpoint
			return p.checkpoints.write(p.state().encode(), p.state().end)
		}},
		{agesFile, false, errorOf(decodeAges), p.ages.rewrite},
		{inheritedFile, false, errorOf(decodeInherited), func() error { return p.dir.saveInherited(p.state().producersBelow(p.logStart.Load())) }},
	} {
		b, err := vfs.ReadFile(p.cfg.FS, p.dir.path(f.name), stateFileMax)
		if err == nil {
			err = f.decode(b)
		}
		switch missing := errors.Is(err, fs.ErrNotExist); {
		case missing && f.needed, IsDamage(err):
			p.cfg.Logger.Warn("a damaged file of a partition is written anew", "file", p.dir.path(f.name), "err", err)
			p.changeMu.lock()
			err = f.mend()
			p.changeMu.unlock()
		case missing:
			err = nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func errorOf[T any](decode func([]byte) (T, error)) func([]byte) error {
	return func(b []byte) error {
		_, err := decode(b)
		return err
	}
}
