//go:build unix

package opendir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestVolumeWithoutModes(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.Chmod(root, 0o777))
	require.NoError(t, os.Symlink("elsewhere", filepath.Join(root, "lock")))
	all := func(string) bool { return true }
	require.ErrorContains(t, Check(vfs.OS, root, all), "is a link")

	original := probe
	defer func() { probe = original }()
	probe = os.Stat // a new file shows the mode of its directory
	require.NoError(t, Check(vfs.OS, root, all))

	var log testlog.Buffer
	for _, dir := range []string{"bus", "bus/zk-1", "bus/mq-1"} {
		require.Equal(t, Modeless, KindOf(vfs.OS, filepath.Join(root, dir)))
		Warn(vfs.OS, filepath.Join(root, dir), log.Logger())
	}
	require.Equal(t, 1, log.Count("keeps no modes"))
}
