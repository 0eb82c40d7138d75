package recipes

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/escape"
)

var (
	// ErrLost is the error of a Grant that ended without being released: its session has expired, its client was
	// closed, or another client deleted its znode. The error also wraps the cause.
	ErrLost = errors.New("recipes: lost")

	// ErrReleased is the error of a Grant that was released, and of a recipe that was stopped or closed.
	ErrReleased = errors.New("recipes: released")

	// ErrInDoubt is the cause with which a Grant's Context ends when the client has no connection. The grant may be
	// lost.
	ErrInDoubt = errors.New("recipes: in doubt, the client is not connected")

	// ErrTaken is returned by methods such as TryLock when other callers hold what was requested, and by the Start of
	// a recipe that is already running.
	ErrTaken = errors.New("recipes: taken")

	// ErrNone is returned when a queue is empty, an election has no leader, or a service has no instance.
	ErrNone = errors.New("recipes: none there")
)

var errStarted = fmt.Errorf("%w: Start has already been called", ErrTaken)

// wrapError adds the operation and the path to an error. A nil error stays nil.
func wrapError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("recipes: %s %s: %w", op, escape.Brief(path), err)
}
