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

func TestLockOutlastsItsFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	lock, err := vfs.Lock(vfs.OS, name)
	require.NoError(t, err)
	defer lock.Close()
	require.NoError(t, os.Remove(name))

	_, err = vfs.Lock(vfs.OS, name)
	require.ErrorIs(t, err, vfs.ErrLocked)
	_, err = vfs.LockShared(vfs.OS, name)
	require.ErrorIs(t, err, vfs.ErrLocked)
}

// Earlier releases lock only the file.
func TestLockExcludesEarlierReleases(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	earlier, err := os.Create(name)
	require.NoError(t, err)
	defer earlier.Close()
	flock := func(how int) error { return syscall.Flock(int(earlier.Fd()), how|syscall.LOCK_NB) }

	require.NoError(t, flock(syscall.LOCK_EX))
	_, err = vfs.Lock(vfs.OS, name)
	require.ErrorIs(t, err, vfs.ErrLocked)
	require.NoError(t, flock(syscall.LOCK_UN))

	lock, err := vfs.Lock(vfs.OS, name)
	require.NoError(t, err)
	defer lock.Close()
	require.ErrorIs(t, flock(syscall.LOCK_EX), syscall.EWOULDBLOCK)
}

// Between fork and exec, a child process has a copy of each descriptor.
func TestLockEndsDespiteCopiedDescriptors(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "lock")
	lock, err := vfs.Lock(vfs.OS, name)
	require.NoError(t, err)

	copies := 0
	for _, path := range []string{dir, name} {
		var want, got syscall.Stat_t
		require.NoError(t, syscall.Stat(path, &want))
		for fd := range 1024 {
			if syscall.Fstat(fd, &got) == nil && got.Dev == want.Dev && got.Ino == want.Ino {
				copied, err := syscall.Dup(fd)
				require.NoError(t, err)
				defer syscall.Close(copied)
				copies++
				break
			}
		}
	}
	require.Equal(t, 2, copies)

	require.NoError(t, lock.Close())
	lock, err = vfs.Lock(vfs.OS, name)
	require.NoError(t, err)
	require.NoError(t, lock.Close())
}
