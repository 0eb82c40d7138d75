package uncached

import (
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadsAreThoseOfTheFile(t *testing.T) {
	data, name := make([]byte, 20_000), filepath.Join(t.TempDir(), "file")
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	require.NoError(t, os.WriteFile(name, data, 0o600))
	f, err := os.Open(name)
	require.NoError(t, err)
	defer f.Close()
	r := Reader(f)
	for _, c := range []struct{ off, n int }{{0, 64}, {4095, 2}, {4096, 4096}, {1, 19_999}, {19_990, 100}, {20_000, 1}, {5, 10_000}} {
		p, want := make([]byte, c.n), data[c.off:min(c.off+c.n, len(data))]
		n, err := r.ReadAt(p, int64(c.off))
		require.Equal(t, want, p[:n])
		if n < c.n {
			require.ErrorIs(t, err, io.EOF)
		} else {
			require.NoError(t, err)
		}
	}
}
