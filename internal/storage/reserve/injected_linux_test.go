package reserve

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestInjectedDiskAllocatesWithoutWriting(t *testing.T) {
	dir := t.TempDir()
	trial, err := os.Create(filepath.Join(dir, "trial"))
	require.NoError(t, err)
	defer trial.Close()
	if !allocate(trial, 0, Step) {
		t.Skip("this file system cannot allocate")
	}

	var writes int
	var fault error
	disk := vfs.Inject(vfs.OS, func(op vfs.Op) error {
		if op.Kind != vfs.OpWrite {
			return nil
		}
		writes++
		return fault
	})
	r := Open(disk, filepath.Join(dir, FileName), func(error) {})
	defer r.Close()
	require.NoError(t, r.Grow(16*Step))
	require.Equal(t, 1, writes)

	fault = syscall.ENOSPC
	require.ErrorIs(t, r.Grow(32*Step), fault)
	require.EqualValues(t, 16*Step, r.Size())
}
