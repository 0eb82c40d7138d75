package logdir

import (
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A passing error of the disk must not cost a packed replica its files, which may be the only copy of some records.
func TestFailedQuarantineKeepsPackedFiles(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpReadDir, vfs.OpMkdir} {
		var failNext atomic.Bool
		cfg := testConfig("data", vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == kind && failNext.Swap(false) {
				return fs.ErrPermission
			}
			return nil
		}))
		cfg.PackMinReplicas = 0
		set, err := Open(cfg, rand.New(rand.NewPCG(1, 1)))
		require.NoError(t, err)
		set.PackWhen(func() bool { return true })

		d, key := set.All()[0], Key{Topic: zklayout.ID{1}}
		_, err = d.pack.Add(d.PartitionDir(key), 0)
		require.NoError(t, err)
		require.NoError(t, vfs.WriteFile(d.fs, filepath.Join(d.PartitionDir(key), partition.MarkerFile), []byte("old")))

		failNext.Store(true)
		require.ErrorIs(t, d.Quarantine(key), fs.ErrPermission)
		require.NotNil(t, d.pack.Find(d.PartitionDir(key)))
		require.False(t, d.HasQuarantined(key))

		for range 2 { // the second call quarantines the new copy, and keeps the first files
			require.NoError(t, d.Quarantine(key))
			kept, err := vfs.ReadFile(d.unpackedFS, filepath.Join(d.DamagedDir(key), partition.MarkerFile), 100)
			require.NoError(t, err)
			require.Equal(t, "old", string(kept))
		}
		require.NoError(t, set.Close(false))
	}
}
