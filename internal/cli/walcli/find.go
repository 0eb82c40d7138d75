package walcli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
)

// This file finds the data directories of brokers and ZooKeeper servers below the paths that the user names.

// search adds the data directories at and below path to r.dataDirs. It reports whether it has added any, or path is a
// server's dataLogDir.
func (r *dataRepair) search(path string) (found bool, _ error) {
	path = filepath.Clean(path)
	before := len(r.dataDirs)
	if err := r.findDataDirs(path); err != nil {
		return false, err
	}
	return len(r.dataDirs) > before || r.isDataLogDir(path), nil
}

// findDataDirs collects the data directories at and below dir.
func (r *dataRepair) findDataDirs(dir string) error {
	real, err := filepath.EvalSymlinks(dir)
	if err != nil || r.visited[real] {
		return err
	}

	r.visited[real] = true
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	isDataDir := isBrokerDir(dir) || looksLikeServerDir(dir)
	if isDataDir {
		r.dataDirs = append(r.dataDirs, dir)
	}

	// A cluster's directory lists its brokers. The search below would miss those whose directories are empty or gone.
	emptyOrGone := slices.DeleteFunc(listedBrokers(dir), isBrokerDir)
	r.dataDirs = append(r.dataDirs, emptyOrGone...)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		isDataContent := isDataDir && (e.Name() == "topics" || e.Name() == "set-aside" || strings.HasPrefix(e.Name(), "aside-"))
		searchable := !isDataContent && !litter.Is(e.Name()) // litter is what operating systems leave in directories
		if info, err := os.Stat(path); err == nil && info.IsDir() && searchable {
			if err := r.findDataDirs(path); err != nil {
				return err
			}
		}
	}
	return r.ctx.Err()
}

// noDataDir returns the error for a path that contains no data directory. The path may itself be inside a data
// directory.
func noDataDir(path string) error {
	abs, _ := filepath.Abs(path) // "" has no parents
	for dir := filepath.Dir(abs); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if isBrokerDir(dir) || looksLikeServerDir(dir) {
			return fmt.Errorf("%s is a part of the data directory %s: name that one", path, dir)
		}
	}
	return fmt.Errorf("%s holds no data directory of a broker or a ZooKeeper server", path)
}

// enclosingDirs returns the directories of the clusters and nodes of which the user has named only members: the
// subdirectories mq-N or zk-N.
func (r *dataRepair) enclosingDirs() (roots []string) {
	for _, dir := range r.dataDirs {
		root := filepath.Dir(dir)
		real, _ := filepath.EvalSymlinks(root) // after an error here, RepairDataDir fails too
		if clusterdir.IsMember(filepath.Base(dir)) && !r.visited[real] && !slices.Contains(roots, root) {
			roots = append(roots, root)
		}
	}
	return roots
}

// isDataLogDir reports whether path is a ZooKeeper server's separate dataLogDir: the only candidate with its myid.
func (r *dataRepair) isDataLogDir(path string) bool {
	return slices.Equal(r.dataLogDirsByID[serverID(path)], []string{path})
}
