package daemon

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// keepOwners lets root serve another user's data directories. Call it before the servers start, and the returned
// function after they have stopped: it gives the files that root has created to each directory's owner.
func keepOwners(log *slog.Logger, dirs ...string) (restore func()) {
	if os.Geteuid() != 0 {
		return func() {}
	}

	// The top of a volume may be root's, although the servers' directories in it are not.
	var ofServers []string
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // the server reports a directory that it cannot read
		for _, e := range entries {
			if e.IsDir() && clusterdir.IsMember(e.Name()) {
				ofServers = append(ofServers, filepath.Join(dir, e.Name()))
			}
		}
	}

	give := owner.Keep(vfs.OS, slices.DeleteFunc(append(ofServers, dirs...), isWorldWritable)...)
	return func() {
		if err := give(); err != nil {
			log.Warn("some files still belong to root", "err", err, "cure", "give the data directory back to its owner with chown -R")
		}
	}
}

// isWorldWritable reports whether every user may write to dir or, if dir is missing, to its parent. A server refuses
// another user's files there, so root could not start again after it had given its files away.
func isWorldWritable(dir string) bool {
	if dir != "" && !pathExists(dir) {
		dir = filepath.Dir(dir)
	}
	return opendir.KindOf(vfs.OS, dir) != opendir.Closed
}
