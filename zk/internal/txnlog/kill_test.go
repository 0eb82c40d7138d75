package txnlog

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server acts on the epochs that it finds, even if the last process was killed before it had synced their name.
func TestFoundEpochsAreDurable(t *testing.T) {
	open := func(disk vfs.FS) *Store {
		s, _, err := Open(Config{FS: disk, Dir: "data", LogDir: "logs", ID: 1, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		t.Cleanup(func() { _ = s.Close() })
		return s
	}
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		mem := vfs.NewMemNames(names)
		var killed error
		s := open(vfs.Inject(mem, func(op vfs.Op) error {
			if op.Kind == vfs.OpSyncDir {
				return killed
			}
			return nil
		}))
		require.NoError(t, s.SetEpochs(zab.Epochs{Accepted: 1, Current: 1, VoterMark: true}))
		killed = errors.New("killed")
		require.ErrorIs(t, s.SetEpochs(zab.Epochs{Accepted: 2, Current: 1, VoterMark: true}), killed)
		require.NoError(t, s.Close())

		require.EqualValues(t, 2, open(mem).epochs.Accepted)
		for image := range mem.Crashes(vfs.CrashOptions{ExhaustiveMax: 6}) {
			require.EqualValues(t, 2, open(image).epochs.Accepted, "model %d", names)
		}
	}
}
