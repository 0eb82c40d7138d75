package partition

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
)

// Records that have left the log may still be in its files, and file.delete.delay.ms bounds for how long. Such records
// are called dead here. Invariant: after erasure, a replay gives the same epochs and producers as before.
//
//  1. Erase waits for Settings.EraseWait, since retention often frees the segment anyway.
//  2. It replaces the head, which is the segments that begin below the log start, with a copy (erase_head.go). Below
//     the log start the copy has only markers and empty batches: the last ones of each producer, and the last of all.
//  3. It purges the wal's leftover files.

// eraseWaitMax keeps EraseWait within the range of a time.Duration.
const eraseWaitMax = 100 * 365 * 24 * time.Hour

// EraseWait returns how long dead records are left in one place. It is a third of the delay, because they may pass
// through three places: the segment that holds the log start, the wal's spare file, and the journal of packed
// partitions.
func (s *Settings) EraseWait() time.Duration {
	return time.Duration(min(s.DeleteDelay/3, eraseWaitMax.Milliseconds())) * time.Millisecond
}

// Eraser removes dead records from the files of one log.
type Eraser struct {
	store       *logStore
	live        *liveState
	checkpoints *Checkpointer
	cursors     *cursorCache
	pins        *pinSet

	erasure erasure // guarded by compactMu
}

// erasure is what Erase remembers between calls. None of it is stored: after Open, whatever is dead is overdue.
type erasure struct {
	begun bool   // the records that were dead at Open have been erased
	gen   uint64 // of the log, for the offsets that follow
	done  int64  // the segments have no records below this offset
	// The records below the offset waiting are the next to be erased. since is when they were first found dead.
	waiting int64
	since   time.Time
}

// Erase removes dead records from the log's files, once they have been dead for Settings.EraseWait. The first call
// after Open does not wait. If it returns true, work is left and the caller calls it again soon. Otherwise the caller
// waits for Config.OnDiscard.
//
// Appends and reads continue. After an error or a crash the log has the same records, epochs and producers.
func (er *Eraser) Erase(budget packfs.Budget) (left bool, err error) {
	if !er.store.compactMu.tryLock() {
		return true, nil
	}
	defer er.store.compactMu.unlock()

	er.store.changeMu.lock()
	er.live.mu.Lock()
	exists, start, gen := er.store.dirExists, er.live.logStart.Load(), er.live.generation
	er.live.mu.Unlock()
	er.store.changeMu.unlock()
	if err := er.store.usable(); err != nil {
		return false, err
	}
	if er.pins.lowest() < start {
		return true, nil
	}

	e := &er.erasure
	if e.gen != gen {
		e.gen = gen
		e.done = 0
		e.waiting = min(e.waiting, start)
	}
	if exists {
		left, err = er.erase(start, budget)
	}

	switch {
	case errors.Is(err, wal.ErrPoisoned):
		return false, er.store.fail(err)
	case errors.Is(err, wal.ErrGone): // retention or a truncation came between
		return true, nil
	case err != nil:
		return true, err
	}
	e.begun = true
	return left, nil
}

// erase does the work of Erase for a partition that has files.
func (er *Eraser) erase(start int64, budget packfs.Budget) (left bool, err error) {
	if done, err := er.eraseUnopened(start, budget); done || err != nil {
		return false, err
	}
	l, err := er.store.wal()
	if err != nil {
		return true, err
	}

	e, wait := &er.erasure, time.Duration(0)
	if e.begun {
		wait = er.store.settings.Load().EraseWait()
	}
	first, ok := l.First()
	left = ok && start > max(int64(first), e.done)
	if left {
		if e.waiting <= max(int64(first), e.done) { // the records that waited have gone with their segment
			e.waiting = start
			e.since = time.Now()
		}
		if time.Since(e.since) >= wait {
			var rewritten bool
			if rewritten, err = er.eraseHead(l, start, budget); err == nil {
				e.done = start
				left = false
			}
			if rewritten {
				wait = 0 // the old segment has waited already
			}
		}
	}

	more, failed := l.Purge(wait)
	return left || more, errors.Join(err, failed)
}

// eraseUnopened purges a log that has not been used since a clean start, and leaves it closed. It reports whether that
// was all there is to do.
func (er *Eraser) eraseUnopened(start int64, budget packfs.Budget) (done bool, err error) {
	er.store.openMu.lock()
	defer er.store.openMu.unlock()
	if er.store.log.Load() != nil {
		return false, nil
	}
	l, err := er.store.openLog(&er.store.cfg)
	if err != nil {
		return false, err
	}
	_, err = l.Purge(0)
	dead := false
	if err == nil {
		dead, err = logHead{l, start, budget, er.store.isClosed}.hasDead()
	}
	return !dead, errors.Join(err, l.Close())
}

// eraseHead replaces the segments that hold records below start, and reports whether there were any.
func (er *Eraser) eraseHead(l *wal.Log, start int64, budget packfs.Budget) (rewritten bool, err error) {
	head := logHead{l, start, budget, er.store.isClosed}
	if dead, err := head.hasDead(); !dead || err != nil {
		return false, err
	}
	if err := budget.Reserve(0); err != nil {
		return false, err
	}
	if err := er.store.markDirty(); err != nil {
		return false, err
	}

	if err := er.leaveJournalIfCostly(); err != nil {
		return false, err
	}

	r, err := replaceHead(l, start)
	if err != nil {
		return false, err
	}
	defer r.Abort()
	er.live.mu.Lock()
	stubs := newStubs(er.live.state.producers)
	er.live.mu.Unlock()
	if err := head.copyTo(r, stubs); err != nil {
		return false, err
	}
	err = er.commitHead(l, r, start)
	return err == nil, err
}

// commitHead swaps the replacement in, unless the log was truncated since Erase began.
func (er *Eraser) commitHead(l *wal.Log, r *wal.Replacement, start int64) error {
	er.store.upkeepMu.lock()
	defer er.store.upkeepMu.unlock()
	er.live.mu.Lock()
	truncated := er.live.generation != er.erasure.gen
	er.live.mu.Unlock()
	if truncated {
		return wal.ErrGone
	}

	// The last checkpoint may end with a batch that is removed now. It would become unusable, and the producers of
	// deleted segments would be lost with it.
	if err := er.checkpoints.writeNow(); err != nil {
		return err
	}
	if err := er.advanceInherited(start); err != nil {
		return err
	}

	if err := r.Commit(); err != nil {
		return err
	}
	er.cursors.closeIdle()
	if reduced, err := er.rereadLast(l, start); !reduced || err != nil {
		return err
	}
	return er.checkpoints.writeNow() // earlier releases would ignore a checkpoint with the old checksum
}

// advanceInherited brings the inherited producers up to start. Otherwise the file might show a transaction as open
// whose marker is about to be removed.
func (er *Eraser) advanceInherited(start int64) error {
	if old := er.store.dir.loadInherited(); len(old.producers) == 0 || old.below >= start {
		return nil
	}
	er.live.mu.Lock()
	now := er.live.state.producersBelow(start)
	er.live.mu.Unlock()
	return er.store.dir.saveInherited(now)
}

// rereadLast updates the state's checksum of the last batch if that begins below start, and reports whether it does.
func (er *Eraser) rereadLast(l *wal.Log, start int64) (bool, error) {
	er.store.changeMu.lock()
	defer er.store.changeMu.unlock()
	st := er.live.state
	if st.lastBatchOffset >= start {
		return false, nil
	}
	h, err := headerAt(l, st.lastBatchOffset)
	if err != nil {
		return false, err
	}
	er.live.mu.Lock()
	defer er.live.mu.Unlock()
	st.lastCRC = h.CRC
	return true, nil
}
