package wal_test

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// scrubWhole verifies a log in small pieces, and returns how many bytes that took.
func scrubWhole(l *wal.Log) (total int64, err error) {
	for key, n := uint64(0), int64(0); err == nil; total += n {
		key, n, err = l.Scrub(key, 1000)
	}
	if err == io.EOF {
		err = nil
	}
	return total, err
}

func scrubbedLog(t *testing.T, fsys vfs.FS, dir string) *wal.Log {
	l, err := wal.Open(dir, wal.Config{FS: fsys, SegmentBytes: 4096})
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	for key := range uint64(20) {
		require.NoError(t, l.Append(wal.Record{Key: 3 * key, Payload: bytes.Repeat([]byte{1}, 296)}))
	}
	require.NoError(t, l.Sync())
	return l
}

func TestScrubFindsEveryChangedByte(t *testing.T) {
	mem := vfs.NewMem()
	l := scrubbedLog(t, mem, "log")
	total, err := scrubWhole(l)
	require.NoError(t, err)
	require.EqualValues(t, 20*320, total)
	for _, s := range l.Segments() {
		f, err := mem.OpenFile("log/"+s.File, os.O_RDWR, 0)
		require.NoError(t, err)
		for at, b := int64(0), make([]byte, 1); at < s.Bytes; at += 3 {
			_, err = f.ReadAt(b, at)
			require.NoError(t, err)
			_, _ = f.WriteAt([]byte{b[0] ^ 4}, at)
			_, err = scrubWhole(l)
			require.ErrorIs(t, err, wal.ErrCorrupt, "%s at %d", s.File, at)
			_, _ = f.WriteAt(b, at)
		}
		require.NoError(t, f.Close())
	}
}

func TestScrubOnDisk(t *testing.T) {
	dir := t.TempDir()
	l := scrubbedLog(t, nil, dir)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "MANIFEST"), []byte("damaged"), 0o600))
	_, err := scrubWhole(l)
	require.NoError(t, err)
	again, err := wal.Open(dir, wal.Config{ReadOnly: true, NoLock: true})
	require.NoError(t, err, "the manifest is written anew")
	require.Len(t, again.Segments(), 2)
	require.NoError(t, again.Close())

	first := filepath.Join(dir, l.Segments()[0].File)
	harms := []func() error{func() error { return os.Truncate(first, 1000) }}
	if runtime.GOOS != "windows" { // which removes no open file
		harms = append(harms, func() error { return os.Remove(first) })
	}
	for _, harm := range harms {
		require.NoError(t, harm())
		_, err = scrubWhole(l)
		require.ErrorIs(t, err, wal.ErrCorrupt)
	}
}

// Files that are cut, removed and reused under the scrub are no damage.
func TestScrubOfAChangingLog(t *testing.T) {
	l, done := scrubbedLog(t, vfs.NewMem(), "log"), make(chan struct{})
	var scrubbing sync.WaitGroup
	defer scrubbing.Wait()
	defer close(done)
	scrubbing.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}
			if _, err := scrubWhole(l); err != nil {
				t.Error(err)
				return
			}
		}
	})
	for range 1000 {
		key := l.Next()
		for i := range uint64(8) {
			require.NoError(t, l.Append(wal.Record{Key: key + i, Payload: make([]byte, 500)}))
		}
		require.NoError(t, l.TruncateAfter(key+5))
		require.NoError(t, l.TruncateBefore(key-10))
	}
}
