package vfs

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
)

// Exhausted reports whether err means that the system ran out of a resource that may soon be available again: disk
// space, file descriptors or memory.
func Exhausted(err error) bool { return OutOfFiles(err) || syserr.NoSpace.Has(err) }

// OutOfFiles reports whether err means that the process or the system had no file descriptor left.
func OutOfFiles(err error) bool { return syserr.NoDescriptor.Has(err) }

// withDescriptor calls open, and retries it if it lacked a descriptor and a cached file could be closed.
func withDescriptor(open func() error) error { return descriptors.Retry(open, OutOfFiles) }

const busyPauseMax = 2 * time.Second

// retryBusy retries an operation that fails because another process has the file open, as virus scanners, indexers and
// backups briefly do on Windows. It gives up after two seconds.
func retryBusy(busy func(error) bool, do func() error) error {
	for failures := 1; ; failures++ {
		err := do()
		pause := retry.Backoff{First: time.Millisecond, Max: busyPauseMax}.Delay(failures)
		if err == nil || !busy(err) || pause == busyPauseMax {
			return err
		}
		time.Sleep(pause)
	}
}
