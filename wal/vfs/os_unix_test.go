//go:build unix

package vfs_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Opening, replacing and locking never follow a symbolic link that was put in a file's place.
func TestSymbolicLinksAreNotFollowed(t *testing.T) {
	dir := t.TempDir()
	target, link := filepath.Join(dir, "target"), filepath.Join(dir, "link")
	require.NoError(t, os.WriteFile(target, []byte("theirs"), 0o600))
	require.NoError(t, os.Symlink(target, link))
	_, err := vfs.OS.OpenFile(link, os.O_RDWR, 0)
	require.ErrorIs(t, err, syscall.ELOOP)
	_, err = vfs.ReadFile(vfs.OS, link, 100)
	require.ErrorIs(t, err, syscall.ELOOP)
	_, err = vfs.Lock(vfs.OS, link)
	require.ErrorIs(t, err, syscall.ELOOP)
	require.NoError(t, os.Rename(link, link+".tmp"))
	require.NoError(t, vfs.WriteFile(vfs.OS, link, []byte("ours")))
	data, err := os.ReadFile(target)
	require.NoError(t, err)
	require.Equal(t, "theirs", string(data))
}
