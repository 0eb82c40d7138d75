package wal

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A busy process runs out of descriptors, of room on the disk or of memory, and has some
// again a moment later. A log goes on after that where it can without a lie: an append is
// taken back, and what only makes the log durable is tried again. A sync that failed is
// never tried again, whatever the reason that it gave.

// unsyncedError is a failed sync, which nothing makes good.
type unsyncedError struct{ cause error }

func (e *unsyncedError) Error() string { return e.cause.Error() }
func (e *unsyncedError) Unwrap() error { return e.cause }

// mayPass says of an error that the same call may succeed later, and that nothing was
// lost.
func mayPass(err error) bool {
	_, lost := errors.AsType[*unsyncedError](err)
	return vfs.Exhausted(err) && !lost
}

// takeBack ends an append that failed. Where the cause may pass it removes what was
// written, durably: the records that are appended next lie in the same place, and after
// a crash those behind them must not be of this append. It returns false if the log is to
// be poisoned.
func (l *Log) takeBack(w *writer, cause error) (error, bool) {
	for _, s := range w.rolled {
		l.flusher.files.drop(&s.file)
	}
	if !mayPass(cause) {
		return cause, false
	}
	for _, s := range w.rolled {
		l.remove(segName(s.num))
	}
	s := w.seg
	if len(w.rolled) > 0 {
		s = w.left.seg
	}
	if s != nil && w.began {
		if err := l.persist(func() error { return l.cutFile(s, true) }); err != nil {
			return errors.Join(cause, err), false
		}
		s.alloc = s.end
	}
	return fmt.Errorf("wal: nothing was appended: %w", cause), true
}

// noRoomAhead gives back the zeros written ahead, which are a favour, when there is no
// room for more of them. The records may still have some.
func (w *writer) noRoomAhead(cause error) error {
	if !vfs.Exhausted(cause) && !errors.Is(cause, syscall.EFBIG) {
		return cause
	}
	w.noRoom, w.seg.noAhead = cause, true
	if err := w.f.Truncate(w.bufOff); err == nil {
		w.seg.alloc = w.bufOff
	} // else the room is lost until the log is closed, and nothing else
	return nil
}

// roomWait is how long persist waits for room on the disk. A variable for tests.
var roomWait = 2 * time.Second

// persist does what can be done again from its beginning: it opens a file, or writes one
// that nothing relies on yet. It waits for a descriptor as long as there is none, and for
// room on the disk, which the file that the log keeps to recycle may be, for roomWait.
func (l *Log) persist(do func() error) error {
	waited := time.Duration(0)
	for failures := 1; ; failures++ {
		err := do()
		pause := retry.Backoff{First: time.Millisecond, Max: time.Second}.Delay(failures)
		switch {
		case !mayPass(err): // nil, too
			return err
		case vfs.OutOfFiles(err):
			l.warnOnce("wal: a log waits for a file descriptor", "dir", l.dir, "err", err)
		case l.removeFree():
			continue
		case waited >= roomWait:
			return err
		default:
			waited += pause
		}
		time.Sleep(pause)
	}
}

// RemoveSpare removes the file of an old segment that the log may keep for its next one:
// for when the disk is full. On a log that cannot be changed it does nothing.
func (l *Log) RemoveSpare() {
	l.mu.Lock()
	err := l.usableLocked()
	l.mu.Unlock()
	if err == nil {
		l.removeFree()
	}
}

// removeFree removes the file that waits to be recycled, and reports whether there was
// one.
func (l *Log) removeFree() bool {
	l.mu.Lock()
	num := l.free
	l.free = 0
	l.mu.Unlock()
	if num == 0 {
		return false
	}
	l.remove(segName(num))
	return true
}
