package vfs_test

import (
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// belowRoot is a wrapper whose names do not depend on the working directory.
type belowRoot struct {
	vfs.FS
	root string
}

func (b belowRoot) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	return b.FS.OpenFile(filepath.Join(b.root, name), flag, perm)
}

func TestAbs(t *testing.T) {
	type wrapper struct{ vfs.FS }
	for _, fsys := range []vfs.FS{nil, vfs.OS, wrapper{vfs.OS}} {
		require.True(t, filepath.IsAbs(vfs.Abs(fsys, "data")), "%#v", fsys)
		require.Empty(t, vfs.Abs(fsys, ""))
	}
	for _, fsys := range []vfs.FS{vfs.NewMem(), wrapper{vfs.NewMem()}, belowRoot{vfs.OS, t.TempDir()}, belowRoot{vfs.OS, "."}} {
		require.Equal(t, "data", vfs.Abs(fsys, "data"), "%#v", fsys)
	}
}
