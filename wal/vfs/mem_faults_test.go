package vfs_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

func freeSpace(t *testing.T, fsys vfs.FS) int64 {
	t.Helper()
	_, free, err := vfs.Space(fsys, ".")
	require.NoError(t, err)
	return free
}

func TestCapacity(t *testing.T) {
	m := vfs.NewMem()
	_, _, err := vfs.Space(m, ".")
	require.ErrorIs(t, err, errors.ErrUnsupported)
	m.SetCapacity(10)
	require.NoError(t, vfs.WriteFile(m, "a", []byte("1234")))
	f, err := m.OpenFile("b", os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(t, err)
	n, err := f.WriteAt([]byte("12345678"), 0)
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.True(t, vfs.Exhausted(err))
	require.Equal(t, 6, n, "what fits is written")
	require.ErrorIs(t, f.Truncate(7), syscall.ENOSPC)
	_, err = f.WriteAt([]byte("abcdef"), 0)
	require.NoError(t, err, "overwriting needs no space")
	require.NoError(t, f.Sync())
	require.Zero(t, freeSpace(t, m.Clone()))

	require.NoError(t, m.Remove("a"))
	require.EqualValues(t, 4, freeSpace(t, struct{ vfs.FS }{m}), "through a wrapper")
	m.Fill()
	require.Zero(t, freeSpace(t, m))
	m.SetCapacity(-1)
	require.NoError(t, f.Truncate(100))
}

// After any operations and crashes, the free space is the capacity less the sizes of the files.
func TestFreeSpaceFollowsTheFiles(t *testing.T) {
	const capacity = 3000
	rng := rand.New(rand.NewPCG(1, 2))
	m := vfs.NewMem()
	m.SetCapacity(capacity)
	name := func() string { return strconv.Itoa(rng.IntN(5)) }
	for range 3000 {
		f, err := m.OpenFile(name(), os.O_RDWR|os.O_CREATE|[]int{0, 0, 0, os.O_TRUNC}[rng.IntN(4)], 0o600)
		require.NoError(t, err)
		for range 3 { // errors are part of the test
			switch rng.IntN(8) {
			case 0:
				_ = m.Remove(name())
			case 1:
				_ = m.Rename(name(), name())
			case 2:
				_ = f.Truncate(rng.Int64N(1500))
			default:
				_, _ = f.WriteAt(make([]byte, rng.IntN(700)), rng.Int64N(1500))
			}
		}
		if rng.IntN(20) == 0 {
			m = m.Clone()
		}
		names, err := m.ReadDir(".")
		require.NoError(t, err)
		used := 0
		for _, name := range names {
			data, err := vfs.ReadFile(m, name, capacity)
			require.NoError(t, err)
			used += len(data)
		}
		require.EqualValues(t, capacity-used, freeSpace(t, m))
	}
}

func TestSpaceOfTheOS(t *testing.T) {
	total, free, err := vfs.Space(vfs.OS, t.TempDir())
	if errors.Is(err, errors.ErrUnsupported) && runtime.GOOS != "linux" && runtime.GOOS != "windows" {
		t.Skip(err)
	}
	require.NoError(t, err)
	require.Positive(t, free)
	require.GreaterOrEqual(t, total, free)

	_, _, err = vfs.Space(vfs.OS, t.TempDir()+"/missing")
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestVolumeWithoutASizeIsNotFull(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("it needs /proc, which reports zeros as ramfs does")
	}
	_, _, err := vfs.Space(vfs.OS, "/proc")
	require.ErrorIs(t, err, errors.ErrUnsupported)
}

func TestHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := vfs.NewMem()
		for _, name := range []string{"a", "b", "c"} {
			require.NoError(t, vfs.WriteFile(m, name, []byte(name)))
		}
		f, err := m.OpenFile("a", os.O_RDWR, 0)
		require.NoError(t, err)
		changes := []func() error{
			func() error { _, err := f.WriteAt([]byte("x"), 0); return err },
			func() error { _, err := m.OpenFile("new", os.O_RDWR|os.O_CREATE, 0o600); return err },
			func() error { return f.Truncate(1) },
			func() error { return m.Rename("b", "d") },
			func() error { return m.Remove("c") },
			func() error { return m.MkdirAll("dir", 0o700) },
			func() error { return m.SyncDir(".") },
			f.Sync,
		}
		m.Hang()
		m.Hang()
		done := make(chan error, len(changes))
		for _, change := range changes {
			go func() { done <- change() }()
		}
		synctest.Wait()
		require.Empty(t, done)
		require.True(t, m.Hung())
		data, err := vfs.ReadFile(m, "a", 10)
		require.NoError(t, err)
		require.Equal(t, "a", string(data))
		require.NoError(t, m.Clone().Remove("a"), "a clone does not hang")
		m.Resume()
		m.Resume()
		for range changes {
			require.NoError(t, <-done)
		}
	})
}
