package wal

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The tests outside this file treat a vfs.Mem as a disk.
func init() { memoryIsDisk = true }

// TestMemoryIsReleased checks that a log in memory retains only its current records.
func TestMemoryIsReleased(t *testing.T) {
	memoryIsDisk = false
	defer func() { memoryIsDisk = true }()
	fs := vfs.NewMem()
	l := openT(t, fs, Config{SegmentBytes: 256 << 10})
	fill := func() {
		for range 64 {
			require.NoError(t, l.Append(Record{Key: l.Next(), Payload: make([]byte, 60_000)}))
		}
		require.NoError(t, l.Sync())
	}
	slack := int64(64 << 10) // the last chunk of each file, and the small ones
	holds := func(reason string) {
		t.Helper()
		segments := int64(len(l.Segments()))
		use := fs.Use()
		require.LessOrEqual(t, use.Files+use.Undo, l.Size()+slack*(segments+2), reason)
	}
	fill()
	holds("written")
	require.NoError(t, l.TruncateBefore(l.Next()))
	require.Len(t, l.Segments(), 1)
	holds("truncated at the head")
	fill()
	holds("written again")
	last, _ := l.Last()
	p, err := l.NewReplacement(0, last)
	require.NoError(t, err)
	require.NoError(t, p.Append(Record{Key: last - 60, Payload: make([]byte, 100_000)}))
	p.Abort()
	holds("a replacement was given up")
	require.NoError(t, l.Reset(1000))
	holds("emptied")
	require.Zero(t, l.Stats().Recycled)
}
