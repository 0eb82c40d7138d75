package wal_test

import (
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The next process finds the kept records, although the log was neither synced nor closed. Records in a new segment are
// kept once the manifest names that segment.
func TestKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var gate sync.Mutex // held: no manifest appears
		fsys := vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && filepath.Base(op.Name) == "MANIFEST.tmp" {
				gate.Lock()
				defer gate.Unlock()
			}
			return nil
		})
		flusher := wal.NewFlusher(1)
		l, err := wal.Open("log", wal.Config{FS: fsys, SegmentBytes: 4 << 10, Flusher: flusher, NoLock: true})
		require.NoError(t, err)
		require.True(t, l.Kept(), "there is nothing")
		for key := range uint64(20) { // several segments
			before := l.Stats().Rolls
			gate.Lock()
			require.NoError(t, l.Append(wal.Record{Key: key, Payload: make([]byte, 1<<10)}))
			rolled := l.Stats().Rolls > before
			require.Equal(t, !rolled, l.Kept(), "record %d", key)
			told := false
			l.KeepAsync(func(uint64, error) { told = true })
			gate.Unlock()
			synctest.Wait()
			require.True(t, told)
			require.True(t, l.Kept())
			next, err := wal.Open("log", wal.Config{FS: disk, ReadOnly: true})
			require.NoError(t, err)
			last, ok := next.Last()
			require.True(t, ok)
			require.Equal(t, key, last)
			require.NoError(t, next.Close())
		}
		require.NoError(t, l.Close())
		l.KeepAsync(func(_ uint64, err error) { require.ErrorIs(t, err, wal.ErrClosed) })
		require.NoError(t, flusher.Close())
	})
}
