package vfs_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// TestUse checks that a Mem's memory is that of its files plus what a crash might bring back.
func TestUse(t *testing.T) {
	const chunk = 64 << 10
	m := vfs.NewMem()
	require.Zero(t, m.Use())
	require.NoError(t, m.MkdirAll("d", 0o700))
	f := create(t, m, "d/a", strings.Repeat("a", 3*chunk))
	require.Equal(t, vfs.MemUse{Files: 3 * chunk}, m.Use())
	require.NoError(t, f.Sync())
	write(t, f, strings.Repeat("b", chunk), 0)
	require.Equal(t, vfs.MemUse{Files: 3 * chunk, Undo: chunk}, m.Use(), "a crash may undo what was written over")
	require.NoError(t, f.Sync())
	require.NoError(t, m.SyncDir("d"))
	require.Equal(t, vfs.MemUse{Files: 3 * chunk}, m.Use())

	require.NoError(t, m.Rename("d/a", "b"))
	require.Equal(t, vfs.MemUse{Files: 3 * chunk}, m.Use(), "it was only moved")
	require.NoError(t, m.Remove("b"))
	require.Equal(t, vfs.MemUse{Undo: 3 * chunk}, m.Use())
	require.NoError(t, m.SyncDir("d"))
	require.NoError(t, m.SyncDir("/"))
	require.Zero(t, m.Use())
}
