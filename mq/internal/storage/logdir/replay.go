package logdir

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file lets offline tools replay the redo log of a stopped broker, whose directory they have locked.

// CheckVersion returns an error that matches errors.ErrUnsupported if a later release has written the directory.
func CheckVersion(disk vfs.FS, dir string) error {
	if id, _, err := newDir(disk, dir).readIdentity(); err == nil && id.Version > redoVersion {
		return fmt.Errorf("data directory %s: %w", dir, laterVersionError(id.Version))
	}
	return nil
}

// PendingReplay is a redo log on which the logs of a stopped broker may depend.
type PendingReplay struct{ dir *Dir }

// FindReplay returns the replay that a directory needs, or nil.
func FindReplay(disk vfs.FS, dir string) (*PendingReplay, error) {
	d := newDir(disk, dir)
	stored, text, readErr := d.readIdentity()
	d.adoptIdentity(stored)
	if readErr != nil {
		d.damagedIdentity.Store(&identityDamage{readErr, text}) // only a starting broker can replace the file
		var err error
		if d.id.Redo, err = d.findRedo(); err != nil {
			return nil, err
		}
	}
	if d.id.Redo == "" {
		return nil, nil
	}

	damaged := errors.Is(readErr, fs.ErrNotExist) || errors.Is(readErr, ErrIdentityDamaged) || partition.IsDamage(readErr)
	if readErr != nil && !damaged { // the mark may be intact, and could not be cleared
		return nil, readErr
	}
	return &PendingReplay{d}, nil
}

// Preview writes the copies to view, which shows the directory and keeps changes to itself. damage is that of the redo
// log. A log that cannot be restored there is damaged itself, as a check of it shows.
func (p *PendingReplay) Preview(view vfs.FS) (damage, err error) {
	cfg := p.dir.redoConfig(view)
	cfg.Lost = func(logDir string, cause error) error {
		if logDir == "" {
			damage = cause
		}
		return nil
	}
	err = wal.ReplayRedo(cfg)
	return damage, err
}

// Apply does what a start would: it replays the redo log, records losses, and clears the mark.
func (p *PendingReplay) Apply() error {
	d := p.dir
	space := reserve.Open(d.fs, d.name(reserve.FileName), func(error) {})
	defer space.Close()
	d.fs = space.Guard(d.fs, redoReserveToLeave)
	d.directFS = d.fs

	const endedCleanly = false
	if err := d.relaxed.load(d.fs, d.name(relaxedFile), endedCleanly); err != nil {
		return err
	}
	return replayAndRemove(d.redoConfig(d.fs))
}
