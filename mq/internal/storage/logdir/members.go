package logdir

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// membersFile lists the directories of a cluster's brokers and servers, one on each line, if they all belong to one
// process. It lets a repair notice that one of them is gone.
const (
	membersFile     = "members"
	membersBytesMax = 1 << 20
)

// Members returns the names that SaveMembers has saved in a cluster's directory, as far as they are readable.
func Members(disk vfs.FS, root string) []string {
	data, _ := vfs.ReadFile(disk, filepath.Join(root, membersFile), membersBytesMax) // a repair works without the file
	return strings.Fields(string(data))
}

// SaveMembers writes the names of the directories of a cluster's brokers and servers, if they have changed. Without
// names it removes the file.
func SaveMembers(disk vfs.FS, root string, names []string) error {
	if slices.Equal(names, Members(disk, root)) {
		return nil
	}
	if len(names) == 0 {
		return vfs.Remove(disk, filepath.Join(root, membersFile))
	}
	return vfs.WriteFile(disk, filepath.Join(root, membersFile), []byte(strings.Join(names, "\n")+"\n"))
}
