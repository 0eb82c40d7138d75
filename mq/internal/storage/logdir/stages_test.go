package logdir

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A file of stages that is accepted means the same when it has been written again.
func FuzzStages(f *testing.F) {
	f.Add(`[{"topic":"yzCBLrNzQ_6jDLqZ-JcS8g","partition":1,"stage":"ready"}]`)
	f.Add(`[{"stage":"other"}]`)
	f.Fuzz(func(t *testing.T, text string) {
		d := newDir(vfs.NewMem(), ".")
		require.NoError(t, vfs.WriteFile(d.fs, stagesFile, []byte(text)))
		if err := d.loadStages(); err != nil {
			require.ErrorContains(t, err, stagesFile)
			return
		}
		require.NoError(t, d.SetStage(Key{Topic: zklayout.ID{1}}, StageFuture))
		before := d.Staged()
		require.NoError(t, d.loadStages())
		require.Equal(t, before, d.Staged())
	})
}
