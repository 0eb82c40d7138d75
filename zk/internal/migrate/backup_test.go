package migrate

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// readBackupOf reads a backup that has these znodes.
func readBackupOf(t *testing.T, zxid int64, paths ...string) (*tree.Tree, error) {
	var stream bytes.Buffer
	w := backupfile.NewWriter(&stream)
	require.NoError(t, backupfile.JSON(w, backupfile.KindHeader, &backupfile.Header{ID: "backup", Zxid: zxid}))
	for _, path := range paths {
		require.NoError(t, w.Znode(&backupfile.Znode{Path: path}))
	}
	_, err := w.Close()
	require.NoError(t, err)
	restored, _, err := ReadBackup(&stream, tree.Config{})
	return restored, err
}

func TestRestoredTreeSkipsTheOriginalsLaterEpochs(t *testing.T) {
	restored, err := readBackupOf(t, 3<<32|7, "/", "/a")
	require.NoError(t, err)
	require.Equal(t, int64(10_003<<32), restored.Applied())

	_, err = readBackupOf(t, math.MaxInt64, "/")
	require.ErrorContains(t, err, "no zxids are left")
}

func TestZnodeWithoutAParentIsDamage(t *testing.T) {
	_, err := readBackupOf(t, 1, "/", "/a/b")
	require.ErrorIs(t, err, backupfile.ErrDamaged)
}
