package vfs

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExhausted(t *testing.T) {
	for _, err := range []error{syscall.EMFILE, syscall.ENFILE} {
		err = &fs.PathError{Op: "open", Path: "f", Err: err}
		require.True(t, OutOfFiles(err) && Exhausted(err), err)
	}
	require.True(t, Exhausted(syscall.ENOSPC))
	require.False(t, OutOfFiles(syscall.ENOSPC))
	require.False(t, Exhausted(nil) || Exhausted(syscall.EIO) || Exhausted(fs.ErrNotExist))
}

// An operation on a busy file is retried until it succeeds, for at most two seconds. Other errors return at once.
func TestRetryBusy(t *testing.T) {
	errBusy := errors.New("in use")
	busy := func(err error) bool { return errors.Is(err, errBusy) }
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			failures, calls int
			err, want       error
		}{
			{0, 1, nil, nil},
			{7, 8, errBusy, nil},
			{100, 12, errBusy, errBusy},
			{100, 1, syscall.EIO, syscall.EIO},
		} {
			calls, start := 0, time.Now()
			err := retryBusy(busy, func() error {
				calls++
				if calls > c.failures {
					return nil
				}
				return c.err
			})
			require.Equal(t, c.want, err)
			require.Equal(t, c.calls, calls)
			require.Less(t, time.Since(start), 3*time.Second)
		}
	})
}
