package logdir

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestJoinIsDurableAfterAFailedAttempt(t *testing.T) {
	for _, model := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		disk := vfs.NewMemNames(model)
		require.NoError(t, vfs.MakeDir(disk, "data"))
		var fault error
		d := newDir(vfs.Inject(disk, func(vfs.Op) error { return fault }), "data")
		require.NoError(t, d.makeTopicsDir())

		fault = errors.New("the disk fails")
		require.ErrorIs(t, d.joinCluster("shop"), fault)
		fault = nil
		require.NoError(t, d.joinCluster("shop"))

		rng := rand.New(rand.NewPCG(1, 1))
		for range 20 {
			names, err := disk.CrashClone(rng).ReadDir("data")
			require.NoError(t, err)
			require.Subset(t, names, []string{identityFile, topicsDir})
		}
	}
}
