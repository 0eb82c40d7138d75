//go:build integration

package server_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
)

// apacheDirs returns two directories like those of a server with a dataLogDir.
func apacheDirs(t *testing.T) (snapshots, logs string) {
	snapshots, logs = t.TempDir(), t.TempDir()
	for _, dir := range []string{snapshots, logs} {
		require.NoError(t, os.CopyFS(dir, os.DirFS(apacheFixture)))
		files, err := filepath.Glob(filepath.Join(dir, "version-2", "*"))
		require.NoError(t, err)
		for _, name := range files {
			if strings.HasPrefix(filepath.Base(name), "snapshot.") != (dir == snapshots) {
				require.NoError(t, os.Remove(name))
			}
		}
	}
	return snapshots, logs
}

// A server's directories are taken along in whatever order they are named, and its logs
// alone if they begin with the first transaction.
func TestImportOfDirectories(t *testing.T) {
	snapshots, logs := apacheDirs(t)
	want, err := datadir.Import(seedConfig(1, vfs.NewMem()), apacheFixture, "")
	require.NoError(t, err)
	for _, dirs := range [][2]string{{snapshots, logs}, {logs, snapshots}, {logs, ""}, {apacheFixture, t.TempDir()}, {t.TempDir(), apacheFixture}} {
		got, err := datadir.Import(seedConfig(1, vfs.NewMem()), dirs[0], dirs[1])
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	_, err = datadir.Import(seedConfig(1, vfs.NewMem()), snapshots, "")
	require.ErrorContains(t, err, "snapshots and no logs, without which newer writes are lost")

	// The server went on in dataDir when its zoo.cfg had lost dataLogDir.
	older := t.TempDir()
	log, err := os.ReadFile(filepath.Join(logs, "version-2", "log.1"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(older, "log.1"), log, 0o600))
	_, err = datadir.Import(seedConfig(1, vfs.NewMem()), apacheFixture, older)
	require.ErrorContains(t, err, "log.12 in "+apacheFixture+" has newer writes than those read with the other directory (zxid 0x11)")
}
