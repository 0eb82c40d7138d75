package clusterdir

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// MembersMax is the highest id of a member: a broker or a ZooKeeper server, whose directory mq-ID or zk-ID lies in the
// cluster's. A name such as mq-2026 is somebody's copy.
const MembersMax = 100

// Size has the highest ids among a cluster's directories mq-ID and zk-ID, or 0 where there is none.
type Size struct{ Brokers, Servers int }

// Names lists dir, and its subdirectories mq and zk, in which an earlier release of "vivarium up" kept the members. It
// passes over a directory that it cannot read, which the cluster's start reports.
func Names(disk vfs.FS, dir string) (names []string) {
	for _, subdirectory := range []string{".", "mq", "zk"} {
		found, _ := disk.ReadDir(filepath.Join(dir, subdirectory))
		names = append(names, found...)
	}
	return names
}

// SizeOf returns the size of the cluster whose directory has these names.
func SizeOf(names []string) (size Size) {
	for _, name := range names {
		size.Brokers = max(size.Brokers, idOf(name, "mq-"))
		size.Servers = max(size.Servers, idOf(name, "zk-"))
	}
	return size
}

// Members counts the brokers and the servers among the names.
func Members(names []string) (brokers, servers int) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if idOf(name, "mq-") > 0 {
			brokers++
		}
		if idOf(name, "zk-") > 0 {
			servers++
		}
	}
	return brokers, servers
}

// idOf returns the id that follows prefix in name, or 0.
func idOf(name, prefix string) int {
	id, _ := strconv.Atoi(strings.TrimPrefix(name, prefix))
	// Formatting the id again rejects another prefix, text that is no number, and spellings such as mq-01.
	if id > MembersMax || name != prefix+strconv.Itoa(id) {
		return 0
	}
	return id
}

// MembersFile lists the directories of a cluster's brokers and servers, one on each line, if they all belong to one
// process. It lets a repair notice that one of them is gone.
const MembersFile = "members"

// A node is one broker with one ZooKeeper server. When it takes over the directory of a cluster with several servers,
// it merges their files into one new directory.
const (
	MergingDir = "uniting" // its name while it is written
	MergedDir  = "united"  // its name when it is complete
)

var seedFiles = lazy.Regexp{Expr: `^(lock|myid|epochs|` + VotersFile + `|snapshot\.[0-9a-f]{16})(\.tmp)?$`}

// IsSeedFile reports whether name is one of the files with which a restore or a merge begins a server's directory.
func IsSeedFile(name string) bool { return seedFiles.Get().MatchString(name) }

// IsMember reports whether name has the form mq-N or zk-N. Unlike idOf, it also accepts mq-01 and mq-2026.
func IsMember(name string) bool {
	kind, id, _ := strings.Cut(name, "-")
	_, err := strconv.ParseUint(id, 10, 31)
	return err == nil && (kind == "mq" || kind == "zk")
}

// IsOwnName reports whether a cluster may keep a file or a directory of this name in its directory.
func IsOwnName(name string) bool {
	return IsMember(name) || slices.Contains([]string{MembersFile, MergingDir, MergedDir, "mq", "zk"}, name)
}

const (
	// VotersFile is the file in a server's directory that has the ids of its ensemble's voters, separated by blanks.
	VotersFile = "voters"
	// VotersBytesMax bounds that file.
	VotersBytesMax = 4 << 10
)

// Voters returns how many voters a server's directory lists, or 0 if the list cannot be read.
func Voters(disk vfs.FS, serverDir string) int {
	// The error is dropped, because the server's start reports it.
	data, _ := vfs.ReadFile(disk, filepath.Join(serverDir, VotersFile), VotersBytesMax)
	ids := strings.Fields(string(data))
	for _, id := range ids {
		if _, err := strconv.ParseUint(id, 10, 8); err != nil {
			return 0
		}
	}
	return len(ids)
}
