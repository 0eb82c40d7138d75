package clusterdir

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Kind is a kind of member. It is also the name of their subdirectory in the split layout.
type Kind string

// The kinds.
const (
	Broker Kind = "mq"
	Server Kind = "zk"
)

// MembersMax is the highest id that counts for the size of a cluster. A name such as mq-2026 is somebody's copy.
const MembersMax = 100

// Name returns the name of a member's directory.
func (k Kind) Name(id int64) string { return string(k) + "-" + strconv.FormatInt(id, 10) }

// ID returns the id in the name of a member's directory. It also accepts mq-01 and mq-2026.
func (k Kind) ID(name string) (id int32, ok bool) {
	digits, ok := strings.CutPrefix(name, string(k)+"-")
	n, err := strconv.ParseUint(digits, 10, 31)
	if !ok || err != nil {
		return 0, false
	}
	return int32(n), true
}

// Matches reports whether ID accepts a name.
func (k Kind) Matches(name string) bool {
	_, ok := k.ID(name)
	return ok
}

// countedID returns the id in a name that counts for the size of a cluster, and otherwise 0.
func (k Kind) countedID(name string) int {
	id, _ := k.ID(name)
	if id > MembersMax || name != k.Name(int64(id)) {
		return 0
	}
	return int(id)
}

// IsMember reports whether name has the form mq-N or zk-N.
func IsMember(name string) bool { return Broker.Matches(name) || Server.Matches(name) }

// MembersFile lists the directories of a cluster's brokers and servers, one on each line, if they all belong to one
// process. It lets a start or a repair notice that one of them is gone.
const MembersFile = "members"

const membersBytesMax = 1 << 20

// Listed returns the names in the MembersFile of dir, or none if the file is missing or unreadable.
func Listed(disk vfs.FS, dir string) []string {
	data, _ := vfs.ReadFile(disk, filepath.Join(dir, MembersFile), membersBytesMax) // a repair works without the file
	return strings.Fields(string(data))
}

// SaveList writes the MembersFile of dir, if the names have changed. Without names it removes the file.
func SaveList(disk vfs.FS, dir string, names []string) error {
	if slices.Equal(names, Listed(disk, dir)) {
		return nil
	}
	if len(names) == 0 {
		return vfs.Remove(disk, filepath.Join(dir, MembersFile))
	}
	return vfs.WriteFile(disk, filepath.Join(dir, MembersFile), []byte(strings.Join(names, "\n")+"\n"))
}
