package clusterdir

import (
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// MembersMax is the highest number that counts as an id. A name such as mq-2026 is somebody's copy.
const MembersMax = 100

// Size has the highest ids among a cluster's directories mq-ID and zk-ID, or 0 where there is none.
type Size struct{ Brokers, Servers int }

// Names lists dir, and its subdirectories mq and zk, in which an earlier release of "vivarium up" kept the members. It
// passes over a directory that it cannot read, which the cluster's start reports.
func Names(dir string) (names []string) {
	for _, subdirectory := range []string{".", "mq", "zk"} {
		found, _ := vfs.OS.ReadDir(filepath.Join(dir, subdirectory))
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

// idOf returns the id that follows prefix in name, or 0.
func idOf(name, prefix string) int {
	id, _ := strconv.Atoi(strings.TrimPrefix(name, prefix))
	if id > MembersMax || name != prefix+strconv.Itoa(id) {
		return 0
	}
	return id
}
