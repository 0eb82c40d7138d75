//go:build unix

package wal

import (
	"bytes"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// TestParentDirectory covers a parent directory that belongs to another user. It may be world-writable, like a
// Kubernetes emptyDir. Or it may be searchable but unreadable; then it cannot be synced, which is logged once.
func TestParentDirectory(t *testing.T) {
	parent := filepath.Join(t.TempDir(), "volume")
	require.NoError(t, os.Mkdir(parent, 0o700))
	require.NoError(t, os.Chmod(parent, 0o777)) //nolint:gosec // the point
	var said bytes.Buffer
	cfg := Config{Flusher: NewFlusher(1), Logger: slog.New(slog.NewTextHandler(&said, nil))}
	use := func(name string) {
		l, err := Open(filepath.Join(parent, name), cfg)
		require.NoError(t, err)
		require.NoError(t, l.Append(recs(0, 10, l.Next())...))
		require.NoError(t, l.Sync())
		require.NoError(t, l.Close())
	}
	use("a")
	require.Empty(t, said.String())
	cfg.FS = vfs.Inject(vfs.OS, func(op vfs.Op) error { // root may read anything
		if op.Kind == vfs.OpSyncDir && op.Name == parent {
			return fs.ErrPermission
		}
		return nil
	})
	use("a")
	use("b")
	require.Equal(t, 1, strings.Count(said.String(), "cannot be read"), said.String())
	require.NoError(t, cfg.Flusher.Close())
}
