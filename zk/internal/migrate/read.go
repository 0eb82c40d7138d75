// Package migrate converts Apache ZooKeeper's data directories and our backups to a tree, and back.
package migrate

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/zk/internal/apache"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// Read loads a stopped server's state. It accepts the two directories in either order.
func Read(dataDir, dataLogDir string) (*apache.Image, error) {
	data, err := Directory(dataDir)
	if err != nil {
		return nil, err
	}
	logs, err := Directory(cmp.Or(dataLogDir, dataDir))
	if err != nil {
		return nil, err
	}

	snapshotsIn, logsIn, err := apache.Sides(data, logs)
	if err != nil {
		return nil, err
	}
	image, err := apache.Load(snapshotsIn, logsIn)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dataDir, err)
	}

	if dataLogDir == "" {
		if names, err := fs.Glob(data, "log.*"); err == nil && len(names) == 0 {
			return nil, fmt.Errorf("%s: there are snapshots and no logs, without which newer writes are lost: name the dataLogDir, or dataDir again if there is none", dataDir)
		}
		return image, nil
	}

	// At some time the server may have kept all its files in one directory, so the files that were not read may be
	// the newer ones.
	for dir, files := range map[string]fs.FS{dataDir: data, dataLogDir: logs} {
		name, err := image.Beyond(files)
		if err != nil {
			return nil, err
		}
		if name != "" {
			return nil, fmt.Errorf("%s in %s has newer writes than those read with the other directory (zxid 0x%x): name only the directory that is up to date", name, dir, image.Zxid)
		}
	}
	return image, nil
}

// Directory returns dir's subdirectory version-2 if there is one, or else dir itself.
func Directory(dir string) (fs.FS, error) {
	if inner := filepath.Join(dir, "version-2"); isDir(inner) {
		dir = inner
	}
	if !isDir(dir) {
		return nil, fmt.Errorf("%s: not a directory", dir)
	}
	return os.DirFS(dir), nil
}

func isDir(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

// BuildTree builds a tree from an image.
func BuildTree(im *apache.Image, cfg tree.Config) (*tree.Tree, error) {
	b := tree.NewBuilder(cfg, im.Zxid)
	for id, timeout := range im.Sessions {
		if err := b.Session(id, timeout); err != nil {
			return nil, err
		}
	}

	for _, path := range im.Paths() {
		if path == tree.ConfigPath { // it lists the old ensemble's servers
			continue
		}
		n := im.Nodes[path]
		z := tree.Znode{
			Path: path, Data: n.Data, ACL: n.ACL, Czxid: n.Czxid, Mzxid: n.Mzxid, Pzxid: n.Pzxid, Ctime: n.Ctime, Mtime: n.Mtime,
			Version: n.Version, Creates: n.Cversion, Aver: n.Aversion,
		}
		switch kind, value := n.Kind(); kind {
		case apache.Ephemeral:
			z.Session = value
		case apache.Container:
			z.Container = true
		case apache.TTL:
			z.TTL = value
		}
		if err := b.Znode(&z); err != nil {
			return nil, err
		}
	}
	return b.Finish()
}
