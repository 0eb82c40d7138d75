package unsynced

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// SaveAfterPowerCut copies a disk to the real directory dir, without anything that is unsynced.
func SaveAfterPowerCut(t *testing.T, disk *vfs.Mem, dir string) {
	for onlySynced := range disk.Crashes(vfs.CrashOptions{}) {
		copyOut(t, onlySynced, ".", dir)
		break
	}
}

// copyOut copies a file or a directory from a disk to the real directory dir.
func copyOut(t *testing.T, disk vfs.FS, name, dir string) {
	children, err := disk.ReadDir(name)
	if err != nil {
		content, err := vfs.ReadFile(disk, name, 64<<20)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return
	}
	require.NoError(t, os.MkdirAll(filepath.Join(dir, name), 0o700))
	for _, child := range children {
		copyOut(t, disk, filepath.Join(name, child), dir)
	}
}
