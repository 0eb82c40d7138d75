//go:build unix

package abspath

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWorkingDirectoryBehindALink(t *testing.T) {
	root, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(root+"/releases/7", 0o700))
	require.NoError(t, os.Symlink("releases/7", root+"/current"))
	t.Chdir(root + "/current")

	require.Equal(t, root+"/releases/7/data", Of("data"))
	require.Equal(t, root+"/releases/data", Of("../data"))
	require.Equal(t, root+"/current/data", Of(root+"/current/data"))
	require.Empty(t, Of(""))
}
