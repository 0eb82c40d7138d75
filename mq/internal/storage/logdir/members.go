package logdir

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A cluster that runs in one process has a root directory, with a subdirectory for each member: each broker and each
// ZooKeeper server. A file in the root lists those subdirectories, one on a line. By that list a start, or vivarium
// repair, notices a member whose whole directory is gone.

const membersBytesMax = 1 << 20

// Members returns the names that SaveMembers has saved in root, or none if the file is missing or unreadable.
func Members(disk vfs.FS, root string) []string {
	data, _ := vfs.ReadFile(disk, filepath.Join(root, clusterdir.MembersFile), membersBytesMax) // a repair works without the file
	return strings.Fields(string(data))
}

// SaveMembers writes the names of the directories of a cluster's brokers and servers, if they have changed. Without
// names it removes the file.
func SaveMembers(disk vfs.FS, root string, names []string) error {
	if slices.Equal(names, Members(disk, root)) {
		return nil
	}
	if len(names) == 0 {
		return vfs.Remove(disk, filepath.Join(root, clusterdir.MembersFile))
	}
	return vfs.WriteFile(disk, filepath.Join(root, clusterdir.MembersFile), []byte(strings.Join(names, "\n")+"\n"))
}
