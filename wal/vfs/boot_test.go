package vfs_test

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The boot ID is the same through Inject, and changes with each crash.
func TestBoot(t *testing.T) {
	require.Equal(t, vfs.Boot(vfs.OS), vfs.Boot(vfs.OS))
	if slices.Contains([]string{"linux", "darwin", "windows"}, runtime.GOOS) {
		require.NotEmpty(t, vfs.Boot(vfs.OS))
	}
	disk := vfs.NewMem()
	before := vfs.Boot(disk)
	require.NotEmpty(t, before)
	require.Equal(t, before, vfs.Boot(vfs.Inject(disk, func(vfs.Op) error { return nil })))
	rng := rand.New(rand.NewPCG(1, 1))
	seen := map[string]bool{before: true}
	for range 3 {
		disk = disk.CrashClone(rng)
		require.NotContains(t, seen, vfs.Boot(disk))
		seen[vfs.Boot(disk)] = true
	}
	require.Empty(t, vfs.Boot(struct{ vfs.FS }{disk}), "a file system that does not say")
}
