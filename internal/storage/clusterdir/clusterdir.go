package clusterdir

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Size has the highest ids among a cluster's directories mq-ID and zk-ID, or 0 where there is none.
type Size struct{ Brokers, Servers int }

// Names lists the Parents of dir. It passes over a directory that it cannot read, which the cluster's start reports.
func Names(disk vfs.FS, dir string) (names []string) {
	for _, parent := range Parents(dir) {
		found, _ := disk.ReadDir(filepath.Clean(parent))
		names = append(names, found...)
	}
	return names
}

// SizeOf returns the size of the cluster whose directory has these names.
func SizeOf(names []string) (size Size) {
	for _, name := range names {
		size.Brokers = max(size.Brokers, Broker.countedID(name))
		size.Servers = max(size.Servers, Server.countedID(name))
	}
	return size
}

// Members counts the brokers and the servers among the names.
func Members(names []string) (brokers, servers int) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if Broker.countedID(name) > 0 {
			brokers++
		}
		if Server.countedID(name) > 0 {
			servers++
		}
	}
	return brokers, servers
}

// A node is one broker with one ZooKeeper server. When it takes over the directory of a cluster with several servers,
// it merges their files into one new directory.
const (
	MergingDir = "uniting" // its name while it is written
	MergedDir  = "united"  // its name when it is complete
)

var seedFiles = lazy.Regexp{Expr: `^(lock|myid|epochs|` + VotersFile + `|snapshot\.[0-9a-f]{16})(\.tmp)?$`}

// IsSeedFile reports whether name is one of the files with which a restore or a merge begins a server's directory.
func IsSeedFile(name string) bool { return seedFiles.Get().MatchString(name) }

// IsOwnName reports whether a cluster may keep a file or a directory of this name in its directory.
func IsOwnName(name string) bool {
	return IsMember(name) || slices.Contains([]string{MembersFile, MergingDir, MergedDir, string(Broker), string(Server)}, name)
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
