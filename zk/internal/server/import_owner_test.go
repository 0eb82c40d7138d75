//go:build integration && unix

package server_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// What root imports and recovers belongs to whom the directory belongs to, and nothing else.
func TestImportByRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root gives files away")
	}
	const user, group = 4711, 4712
	home, other := t.TempDir(), filepath.Join(t.TempDir(), "other")
	require.NoError(t, os.WriteFile(other, nil, 0o600))
	require.NoError(t, os.Chown(home, user, group))
	cfg := servercfg.Config{ID: 1, Servers: []membership.ServerSpec{{ID: 1, Peer: "127.0.0.1:1"}}, DataDir: filepath.Join(home, "new", "vivarium"), DataLogDir: filepath.Join(home, "logs")}
	_, err := datadir.Import(cfg, apacheFixture, "")
	require.NoError(t, err)
	owners := func() map[string]uint32 {
		found := make(map[string]uint32)
		require.NoError(t, filepath.WalkDir(home, func(name string, entry fs.DirEntry, err error) error {
			require.NoError(t, err)
			info, err := entry.Info()
			require.NoError(t, err)
			st := info.Sys().(*syscall.Stat_t)
			require.Equal(t, st.Uid+1, st.Gid, name)
			found[filepath.Base(name)] = st.Uid
			return nil
		}))
		return found
	}
	for name, uid := range owners() {
		require.EqualValues(t, user, uid, name)
	}

	require.NoError(t, os.Link(other, filepath.Join(cfg.DataDir, "link")))
	require.NoError(t, os.Symlink(other, filepath.Join(cfg.DataDir, "symlink")))
	_, err = datadir.Recover(cfg)
	require.NoError(t, err)
	info, err := os.Stat(other)
	require.NoError(t, err)
	require.Zero(t, info.Sys().(*syscall.Stat_t).Uid)
	require.NoError(t, os.Remove(filepath.Join(cfg.DataDir, "link")))
	require.NoError(t, os.Remove(filepath.Join(cfg.DataDir, "symlink")))
	for name, uid := range owners() {
		require.EqualValues(t, user, uid, name)
	}
}
