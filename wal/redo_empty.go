package wal

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"
)

// Copies leave the redo log in one of two ways:
//
//   - Emptying a half is the routine, by age and by size. Rounds go on in the other half meanwhile.
//   - Retiring removes the whole redo log, while the logs sync their own files. It handles everything else: a failure
//     of a log or of the redo log, the owner's refusal, and Close. A later round creates a redo log with a new id.
//
// A goroutine, the watcher, does both. It ends when the files hold no copies, so an idle redo log costs nothing.

// redoHalfBytes is the size at which a half is emptied. At twice that in both halves together, logs sync their own
// files. Tests change it.
var redoHalfBytes = 7 << 20

const (
	// periodsToErase divides RedoConfig.EraseAfter. A half is filled in one period, lies idle in the next, and is
	// overwritten in the third. The fourth allows for the syncs.
	periodsToErase = 4
	// redoWatchPause is the time between two looks of the watcher. It grows while they fail.
	redoWatchPause = time.Second
	// logsPerSyncer is the number of owing logs for each that is synced at a time, up to longFlushesMax. On a disk that
	// serves syncs in turn, a round waits for all of those.
	logsPerSyncer = 100
	// restorePatience is for how long a failed log's copies are written in vain before they count as lost.
	restorePatience = 30 * time.Second
)

// watchLocked makes sure that the watcher looks again.
func (r *redo) watchLocked() {
	r.mu.hasNews = true
	if !r.mu.watching && !r.mu.closed {
		r.mu.watching = true
		r.wg.Go(r.watch)
	}
}

func (r *redo) watch() {
	periodBegan := time.Now()
	pause := redoWatchPause
	for watching := true; watching; {
		select {
		case <-time.After(pause):
		case <-r.wake:
		}
		r.mu.Lock()
		paused, closed := r.mu.paused, r.mu.closed
		full := r.mu.bytes >= redoHalfBytes
		r.mu.hasNews = false
		r.mu.Unlock()

		var err error
		erased := false // the files hold no copies
		switch {
		case closed:
			return
		case paused || !r.cfg.Allowed():
			err = r.retire()
			erased = true
		case full || time.Since(periodBegan) >= r.cfg.EraseAfter()/periodsToErase:
			periodBegan = time.Now()
			erased, err = r.endPeriod()
		}
		if err != nil {
			r.fail(err)
			pause = min(2*pause, restorePatience)
		} else {
			pause = redoWatchPause
		}

		r.mu.Lock()
		watching = !erased || r.mu.paused || r.mu.hasNews
		r.mu.watching = watching
		r.mu.Unlock()
	}
}

// endPeriod empties the active half. If that has no copies, it erases those of earlier periods, and returns true.
func (r *redo) endPeriod() (erased bool, err error) {
	r.emptying.Lock()
	defer r.emptying.Unlock()
	files, old, err := r.switchHalves()
	if files == nil {
		return err == nil, err
	}
	if old == nil {
		for _, half := range files.halves {
			_, failed := half.log.Purge(0)
			err = errors.Join(err, failed)
		}
		return true, err
	}

	if err := old.syncOwingLogs(min(1+len(old.owing)/logsPerSyncer, longFlushesMax)); err != nil {
		return false, nil // the log has reported its failure, and noteFailed has the redo log retired
	}
	bytes := old.bytes
	if err := old.reset(); err != nil {
		return false, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.bytes -= bytes
	r.mu.warned = false
	return false, nil
}

// switchHalves returns the files if they are in use. If the active half has copies, it takes that out of use as old.
func (r *redo) switchHalves() (files *redoFiles, old *redoHalf, err error) {
	r.writing.Lock()
	defer r.writing.Unlock()
	r.mu.Lock()
	paused := r.mu.paused
	r.mu.Unlock()
	if r.files == nil || paused {
		return nil, nil, nil
	}
	if r.files.active.bytes == 0 {
		r.buf = nil
		return r.files, nil, nil
	}

	// Without a sync mark above the half's last round, damage to it would look torn, and cut off the later copies too.
	if err := r.files.active.commit(nil); err != nil {
		return nil, nil, err
	}
	return r.files, r.files.switchHalves(), nil
}

// syncOwingLogs has the logs with copies in the half sync their own files. It fails only if one of them is poisoned.
func (h *redoHalf) syncOwingLogs(atOnce int) error {
	var syncs errgroup.Group
	syncs.SetLimit(atOnce)
	for l, target := range h.owing {
		syncs.Go(func() error { return l.syncOwnFiles(target) })
	}
	return syncs.Wait()
}

// syncOwnFiles makes the changes up to target durable without the redo log.
func (l *Log) syncOwnFiles(target uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ownFileChanges >= target {
		return nil
	}
	l.backgroundFlushDue = true // such a flush is never shared
	l.changeCount++
	err := l.waitDurableLocked(l.changeCount)
	if l.ownFileChanges >= target { // perhaps by Close
		return nil
	}
	return err
}

// retire makes all copies durable in their logs, and removes the redo log. After an error the redo log stays paused,
// and the watcher tries again.
func (r *redo) retire() error {
	r.emptying.Lock()
	defer r.emptying.Unlock()
	r.pause()
	r.writing.Lock() // waits for the last round that uses the files
	files := r.files
	r.writing.Unlock()

	if files != nil {
		if err := r.restoreAndRemove(files); err != nil {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.watchLocked()
			return fmt.Errorf("wal: emptying the redo log %s: %w", r.cfg.Dir, err)
		}
	}

	r.failingSince = time.Time{}
	r.writing.Lock()
	defer r.writing.Unlock()
	r.files = nil
	r.buf = nil
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.mu.failed) // those that have failed meanwhile had synced their copies
	r.mu.bytes = 0
	r.mu.paused = false
	return nil
}

func (r *redo) restoreAndRemove(files *redoFiles) error {
	for _, half := range files.halves {
		_ = half.syncOwingLogs(longFlushesMax) // a log that fails is restored below
	}
	files.close()
	if files.marked { // otherwise nothing was copied, or an earlier attempt has got past this step
		if err := r.restoreFailed(files.id); err != nil {
			return err
		}
	}
	return files.remove()
}

// restoreFailed writes the copies of the poisoned logs again. A log that cannot be restored stays in r.mu.failed, and
// so cannot be opened before its copies are gone for good.
func (r *redo) restoreFailed(id string) error {
	r.mu.Lock()
	failed := maps.Clone(r.mu.failed)
	closed := r.mu.closed
	r.mu.Unlock()
	if len(failed) == 0 {
		return nil
	}
	copies, damage, err := readRedo(&r.cfg, id)
	if err != nil {
		return err
	}

	if r.failingSince.IsZero() {
		r.failingSince = time.Now()
	}
	givesUp := !closed && time.Since(r.failingSince) >= restorePatience
	for name := range failed {
		dir := r.cfg.logDir(name)
		_, absent := r.cfg.FS.ReadDir(dir) // the log may have failed because its directory is away for a moment
		switch cause := cmp.Or(absent, copies[name].restore(r.cfg.FS, dir), damage); {
		case cause == nil:
			r.mu.Lock()
			delete(r.mu.failed, name)
			r.mu.Unlock()
		case givesUp && !mayPass(cause):
			err = cmp.Or(err, r.cfg.Lost(dir, cause))
		default:
			err = cmp.Or(err, cause)
		}
	}
	return err
}
