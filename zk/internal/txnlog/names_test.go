package txnlog_test

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

func TestForeignFilesOutliveARepair(t *testing.T) {
	fs, now := vfs.NewMem(), time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	require.NoError(t, twoEpochs(t, fs).Close())
	require.NoError(t, vfs.MakeDir(fs, "d/set-aside"))
	foreign := []string{
		"snapshot.x.bak", "snapshot.0000000100000001.bak", "snapshot.bad", "base.db", "base.fffffffff",
		"aside-20300101T000000Z.zip", "aside-20300101T000000Z.epochs.bak",
		"set-aside/20300101T000000Z.1-2 copy.entries", "set-aside/20300101T000000Z.notes.tmp",
	}
	for _, name := range foreign {
		require.NoError(t, vfs.WriteFile(fs, "d/"+name, nil))
	}
	o, err := open(fs, 1)
	require.NoError(t, err)
	require.NotEmpty(t, o.rec.Entries)
	require.NoError(t, o.Close())

	require.NoError(t, txnlog.Abandon(txnlog.Config{FS: fs, Dir: "d", ID: 1}, now))
	o, err = open(fs, 1)
	require.NoError(t, err)
	defer o.Close()
	require.NoError(t, o.SetEpochs(zab.Epochs{Accepted: 3, Current: 3, VoterMark: true}))
	for _, year := range []string{"2031", "2032", "2033"} { // three newer sets displace the repair's
		require.NoError(t, vfs.WriteFile(fs, "d/aside-"+year+"0101T000000Z.epochs", nil))
	}
	require.NoError(t, o.PruneSaved(now.AddDate(9, 0, 0)))

	for _, name := range foreign {
		_, err := vfs.ReadFile(fs, "d/"+name, 0)
		require.NoError(t, err)
	}
	names, err := fs.ReadDir("d")
	require.NoError(t, err)
	require.Contains(t, names, "aside-20310101T000000Z.epochs", "no age deletes a set")
	for _, name := range names {
		if strings.HasPrefix(name, "aside-2030") {
			require.Contains(t, foreign, name, "the server's own files are pruned")
		}
	}
}

// A node removes an interrupted seed by the names of its files.
func TestSeedWritesOnlyKnownNames(t *testing.T) {
	var created []string
	fs := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate {
			created = append(created, filepath.Base(op.Name))
		}
		return nil
	})
	z := zab.MakeZxid(1, 10)
	require.NoError(t, txnlog.Seed(txnlog.Config{FS: fs, Dir: "d", ID: 1}, z, 0, text(z)))
	names, err := fs.ReadDir("d")
	require.NoError(t, err)
	require.NotEmpty(t, created)
	for _, name := range append(created, names...) {
		require.True(t, clusterdir.IsSeedFile(name), name)
		require.False(t, clusterdir.IsSeedFile(name+".bak"), name)
	}
}
