//go:build unix

package logdir

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A world-writable volume, such as an emptyDir of Kubernetes, works as DataDir. Whatever happens to its mode, the
// broker never starts empty beside its data.
func TestDataDirThatEverybodyMayWriteTo(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	open := func(dir string, mode os.FileMode) (zklayout.ID, error) {
		require.NoError(t, os.Chmod(dir, mode))
		set, err := Open(testConfig(dir, vfs.OS), rng)
		if err != nil {
			return zklayout.ID{}, err
		}
		return set.All()[0].id.Directory, set.Close(false)
	}
	volume := t.TempDir()
	first, err := open(volume, 0o777)
	require.NoError(t, err)
	require.FileExists(t, filepath.Join(volume, privateDir, identityFile))
	for _, mode := range []os.FileMode{0o777, 0o700} {
		again, err := open(volume, mode)
		require.NoError(t, err)
		require.Equal(t, first, again)
	}
	own := t.TempDir()
	first, err = open(own, 0o700)
	require.NoError(t, err)
	again, err := open(own, 0o777)
	require.NoError(t, err)
	require.Equal(t, first, again)

	require.NoError(t, os.Symlink(volume, filepath.Join(own, offsetsFile)))
	_, err = open(own, 0o777)
	require.ErrorContains(t, err, "offsets is a link")
}
