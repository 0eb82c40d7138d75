package txnlog_test

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// readOnly is what Read finds, on a disk that nobody can write to.
func readOnly(disk vfs.FS, id zab.ServerID) (rec zab.Recovered, snapshot string, err error) {
	var read []zab.Entry
	rec, err = txnlog.Read(txnlog.Config{
		FS: vfs.Inject(disk, func(op vfs.Op) error {
			if op.Changes() {
				return errors.New("read-only file system")
			}
			return nil
		}),
		Dir: "d", ID: id, Logger: slog.New(slog.DiscardHandler),
		Restore: func(z zab.Zxid, r io.Reader) (err error) {
			snapshot, err = readText(z, r)
			return err
		},
	}, func(e zab.Entry) error {
		read = append(read, zab.Entry{Zxid: e.Zxid, Data: append([]byte(nil), e.Data...)})
		return nil
	})
	rec.Entries = read
	return rec, snapshot, err
}

// Wherever power was lost, Read finds what Open does, and writes nothing.
func TestReadFindsWhatOpenDoes(t *testing.T) {
	rng, found := rand.New(rand.NewPCG(1, 3)), 0
	interrupted(t, vfs.NamesByDir, func(disk *vfs.Mem, at int, _ *zab.Recovered) {
		image := disk.CrashClone(rng)
		rec, snapshot, err := readOnly(image, 1)
		if _, gone := image.ReadDir("d"); gone != nil {
			require.ErrorIs(t, err, fs.ErrNotExist)
			return
		}
		require.NoError(t, err, "operation %d", at)
		o, err := open(image, 1)
		require.NoError(t, err)
		require.Equal(t, o.rec, rec, "operation %d", at)
		require.Equal(t, o.text, snapshot, "operation %d", at)
		require.NoError(t, o.Close())
		found += len(rec.Entries)
	})
	require.NotZero(t, found)
}

// Read refuses another server's directory, a directory in use, and a history with a gap.
func TestReadRefuses(t *testing.T) {
	disk := vfs.NewMem()
	o, err := open(disk, 1)
	require.NoError(t, err)
	_, _, err = readOnly(disk, 1)
	require.ErrorIs(t, err, vfs.ErrLocked)
	require.NoError(t, o.InstallSnapshot(0, zab.MakeZxid(1, 12), text(zab.MakeZxid(1, 12))))
	require.NoError(t, o.Append(entries(1, 13, 14)))
	require.NoError(t, o.Close())
	_, _, err = readOnly(disk, 2)
	require.ErrorContains(t, err, "directory belongs to server 1, not 2")
	rec, _, err := readOnly(disk, 1)
	require.NoError(t, err)
	require.Equal(t, entries(1, 13, 14), rec.Entries)
	require.NoError(t, disk.Remove("d/snapshot.000000010000000c"))
	_, _, err = readOnly(disk, 1)
	require.ErrorContains(t, err, "no readable snapshot that the log continues")
	require.NoError(t, disk.Rename("d/log", "d/lost"))
	_, _, err = readOnly(disk, 1)
	require.ErrorContains(t, err, filepath.FromSlash("d/log")+": the log is missing")
}
