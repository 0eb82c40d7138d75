package wal

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var (
	// ErrClosed is returned by every call on a log or reader that was closed.
	ErrClosed = errors.New("wal: closed")
	// ErrCorrupt says that bytes known to have been durable are damaged or
	// missing. The error is a *CorruptError, which says where.
	ErrCorrupt = errors.New("wal: corrupt")
	// ErrPoisoned means that a write or sync failed, now or earlier; the error wraps that first cause. To recover,
	// close the log and open it again.
	ErrPoisoned = errors.New("wal: poisoned by an earlier failure")
	// ErrReadOnly says that the log was opened with Config.ReadOnly.
	ErrReadOnly = errors.New("wal: opened read-only")
	// ErrLocked means that another Log, in this or another process, has the directory open.
	ErrLocked = vfs.ErrLocked
	// ErrGone means that a reader's position was truncated away, and the caller must Seek. For Log.All it means that
	// the replay would miss records, and for a Replacement that the segments to replace are gone.
	ErrGone = errors.New("wal: position was truncated away")
	// ErrKeyOrder says that a key given to Append is not greater than the one
	// before it, or below Next. Nothing was appended.
	ErrKeyOrder = errors.New("wal: keys not increasing")
	// ErrTooLarge says that a payload is longer than RecordBytesMax. Nothing
	// was appended.
	ErrTooLarge = errors.New("wal: record too large")
)

// CorruptError is the error behind ErrCorrupt.
type CorruptError struct {
	// File is the damaged file's name, with the directory as given to Open.
	File string
	// Offset is the position of the damage in the file, in bytes.
	Offset int64
	// Reason says what is wrong.
	Reason string
}

// Error implements error.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("wal: corrupt: %s at offset %d: %s", escape.Brief(e.File), e.Offset, e.Reason)
}

// Is makes errors.Is(err, ErrCorrupt) true.
func (e *CorruptError) Is(target error) bool { return target == ErrCorrupt }

// poisonError wraps the first cause.
type poisonError struct{ cause error }

func (e *poisonError) Error() string   { return ErrPoisoned.Error() + ": " + e.cause.Error() }
func (e *poisonError) Unwrap() []error { return []error{ErrPoisoned, e.cause} }
