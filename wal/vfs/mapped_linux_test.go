package vfs

import (
	"bytes"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// storing returns a file of zeros whose small writes go through its mapping.
func storing(t *testing.T, size int) *mappedFile {
	name := filepath.Join(t.TempDir(), "f")
	require.NoError(t, os.WriteFile(name, make([]byte, size), 0o600))
	opened, err := Mapped.OpenFile(name, os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = opened.Close() })
	f := opened.(*mappedFile)
	for range storeAfter + 1 {
		require.Nil(t, f.mu.window)
		_, err = f.WriteAt([]byte{0}, 0)
		require.NoError(t, err)
	}
	require.NotNil(t, f.mu.window)
	return f
}

// Random writes and truncations fall around the end of a mapped window, where the file ends too.
func TestMappedAgainstModel(t *testing.T) {
	const from, span = windowBytes - 6000, 12000
	rng := rand.New(rand.NewPCG(1, 2))
	f, want := storing(t, from), []byte{}
	resize := func(n int) { want = append(want, make([]byte, max(0, n-len(want)))...)[:n] }
	got := make([]byte, 2*span)
	for i := range 3000 {
		at := rng.IntN(span)
		if rng.IntN(20) == 0 {
			require.NoError(t, f.Truncate(int64(from+at)))
			resize(at)
			continue
		}
		p := bytes.Repeat([]byte{byte(i)}, 1+rng.IntN(storeBytesMax+100))
		n, err := f.WriteAt(p, int64(from+at))
		require.NoError(t, err)
		resize(max(len(want), at+n))
		require.Equal(t, len(p), copy(want[at:], p))
		n, _ = f.ReadAt(got, from)
		require.True(t, bytes.Equal(want, got[:n]), "step %d", i)
	}
	require.False(t, f.mu.disabled)
	require.NoError(t, f.Close())
	require.Nil(t, f.mu.window)
	_, err := f.WriteAt([]byte{1}, from)
	require.ErrorIs(t, err, fs.ErrClosed)
}

func TestMappedSurvivesAFault(t *testing.T) {
	f := storing(t, 1000)
	require.NoError(t, os.Truncate(f.Name(), 0))
	_, err := f.WriteAt([]byte("abc"), 1)
	require.NoError(t, err)
	require.True(t, f.mu.disabled)
	got, err := os.ReadFile(f.Name())
	require.NoError(t, err)
	require.Equal(t, "\x00abc", string(got))
}

func TestMappedReadOnly(t *testing.T) {
	f, err := Mapped.OpenFile(storing(t, 1000).Name(), os.O_RDONLY, 0)
	require.NoError(t, err)
	defer f.Close()
	for range 2 * storeAfter {
		_, err := f.WriteAt([]byte{1}, 0)
		require.Error(t, err)
	}
}
