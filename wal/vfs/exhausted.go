package vfs

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// Exhausted says of an error that the system had run out of something that may be there
// again soon: room on the disk, file descriptors, or memory.
func Exhausted(err error) bool { return OutOfFiles(err) || isOneOf(err, noRoom) }

// OutOfFiles says of an error that the process, or the system, had no file descriptor left.
func OutOfFiles(err error) bool { return isOneOf(err, noDescriptor) }

func isOneOf(err error, targets []error) bool {
	for _, t := range targets {
		if errors.Is(err, t) {
			return true
		}
	}
	return false
}

// withDescriptor calls open, and again when somebody has given back a descriptor for it.
func withDescriptor(open func() error) error { return descriptors.Retry(open, OutOfFiles) }

const busyPauseMax = 2 * time.Second

// patiently repeats what fails because somebody else has the file open: on Windows a
// virus scanner, an indexer or a backup does, for a moment. It gives up after two seconds.
func patiently(busy func(error) bool, do func() error) error {
	for failures := 1; ; failures++ {
		err := do()
		pause := retry.Backoff{First: time.Millisecond, Max: busyPauseMax}.Delay(failures)
		if err == nil || !busy(err) || pause == busyPauseMax {
			return err
		}
		time.Sleep(pause)
	}
}
