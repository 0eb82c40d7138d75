package wal

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A goroutine that waited for the log's mutex while the disk hangs would stop the virtual time of testing/synctest.
func TestMutexIsFreeDuringIO(t *testing.T) {
	var l *Log
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if l != nil && !l.mu.TryLock() {
			t.Errorf("the mutex is held during %v of %s", op.Kind, op.Name)
		} else if l != nil {
			l.mu.Unlock()
		}
		return nil
	})
	l, err := Open("log", Config{FS: disk, SegmentBytes: 256})
	require.NoError(t, err)
	require.NoError(t, l.flusher.Close()) // the caller does its work, so no other goroutine takes the mutex
	for key := range uint64(40) {
		require.NoError(t, l.Append(Record{key, make([]byte, 20)}))
	}
	l.SyncAsync(func(_ uint64, err error) { require.NoError(t, err) })
	require.NoError(t, l.Sync())
	first := l.Segments()[0]
	r, err := l.NewReplacement(first.First, first.Last)
	require.NoError(t, err)
	require.NoError(t, r.Append(Record{Key: first.Last}))
	require.NoError(t, r.Commit())
	require.NoError(t, l.TruncateBefore(10))
	require.NoError(t, l.TruncateAfter(30))
	require.NoError(t, l.Append(Record{Key: 31}))
	require.NoError(t, l.Roll())
	_, err = l.Purge(0)
	require.NoError(t, err)
	require.NoError(t, l.Reset(100))
	require.NoError(t, l.Close())
}

func TestRefusedAppendWakesTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		l, err := Open("log", Config{FS: disk})
		require.NoError(t, err)
		defer l.Close()

		disk.Hang()
		var errs [3]error
		for i, key := range []uint64{1, 1, 2} {
			errs[i] = errors.New("the append has not returned")
			go func() { errs[i] = l.Append(Record{Key: key}) }()
			synctest.Wait()
		}
		disk.Resume()
		synctest.Wait()

		require.NoError(t, errs[0])
		require.ErrorIs(t, errs[1], ErrKeyOrder)
		require.NoError(t, errs[2])
	})
}
