package txnlog_test

import (
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// killedInInstall returns the disk of a server that had (1,1) to (1,5), was sent the leader's snapshot at (2,9), the
// end of epoch 2, and was killed when that was saved and the log not yet emptied. Then it came back and followed epoch
// 3.
func killedInInstall(t *testing.T) *vfs.Mem {
	z := zab.MakeZxid
	fs := vfs.NewMem()
	saved := false
	o, err := open(vfs.Inject(fs, func(op vfs.Op) error {
		if saved = saved || (op.Kind == vfs.OpRename && strings.Contains(op.Name, "snapshot.")); saved && op.Kind != vfs.OpRename {
			if strings.Contains(op.Name, "log") {
				return errors.New("killed")
			}
		}
		return nil
	}), 1)
	require.NoError(t, err)
	require.NoError(t, o.SetEpochs(zab.Epochs{Accepted: 1, Current: 1, VoterMark: true}))
	require.NoError(t, o.Append(entries(1, 1, 5)))
	require.ErrorContains(t, o.InstallSnapshot(z(2, 9), z(2, 9), text(z(2, 9))), "killed")
	_ = o.Close()

	fs = fs.Clone()
	o, err = open(fs, 1)
	require.NoError(t, err)
	require.Equal(t, z(2, 9), o.rec.Snapshot)
	require.NoError(t, o.SetEpochs(zab.Epochs{Accepted: 3, Current: 3, VoterMark: true}))
	require.NoError(t, o.Append(entries(3, 1, 4)))
	require.NoError(t, o.Close())
	return fs
}

// As leader, the server synchronizes a learner that has (1,5), and must not omit epoch 2.
func TestNoHoleForLearner(t *testing.T) {
	o, err := open(killedInInstall(t), 1)
	require.NoError(t, err)
	defer func() { require.NoError(t, o.Close()) }()
	_, es, err := o.MissingEntries(&zab.HistoryWanted{Tails: []zab.Zxid{zab.MakeZxid(1, 5)}, UpTo: zab.MakeZxid(3, 2)}, 1<<20)
	require.NoError(t, err)
	require.Empty(t, es, "(2,1) to (2,9) are not among them")
}

// If the snapshot is unreadable, the server refuses to start, because its history would lack epoch 2.
func TestNoHoleAtStart(t *testing.T) {
	fs := killedInInstall(t)
	f, err := fs.OpenFile("d/snapshot.0000000200000009", os.O_RDWR, 0)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("?"), 0)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = open(fs, 1)
	require.Error(t, err)
}

// Imported at (0,30): the log begins with (1,1) and is no whole history.
func TestSeededInEpochZero(t *testing.T) {
	z := zab.MakeZxid
	fs := vfs.NewMem()
	require.NoError(t, txnlog.Seed(txnlog.Config{FS: fs, Dir: "d", ID: 1, Logger: slog.New(slog.DiscardHandler)}, z(0, 30), 0, text(z(0, 30))))
	o, err := open(fs, 1)
	require.NoError(t, err)
	epoch := o.rec.AcceptedEpoch + 1 // of the first leader
	require.NoError(t, o.SetEpochs(zab.Epochs{Accepted: epoch, Current: epoch, VoterMark: true}))
	require.NoError(t, o.Append(entries(epoch, 1, 4)))
	_, es, err := o.MissingEntries(&zab.HistoryWanted{UpTo: z(epoch, 2)}, 1<<20)
	require.NoError(t, err)
	require.NoError(t, o.Close())
	require.Empty(t, es, "who has nothing needs the snapshot")
	require.NoError(t, fs.Remove("d/snapshot.000000000000001e"))
	_, err = open(fs, 1)
	require.Error(t, err, "the snapshot is gone")
}
