package clusterdir

import (
	"cmp"
	"log/slog"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Parents returns the directories in which the members of dir may lie, in either layout.
func Parents(dir string) []string {
	return []string{dir, filepath.Join(dir, string(Broker)), filepath.Join(dir, string(Server))}
}

// Roots returns the directories that hold zk-ID and mq-ID. If dir has both layouts, that is dir. disk may be nil.
func Roots(disk vfs.FS, dir string) (servers, brokers string) {
	if hasBroker1(disk, dir) || !isDir(disk, filepath.Join(dir, string(Server))) {
		return dir, dir
	}
	return SplitRoots(disk, dir)
}

// SplitRoots is Roots for "vivarium up", which takes the split layout even if dir has both.
func SplitRoots(disk vfs.FS, dir string) (servers, brokers string) {
	if !hasSplitLayout(disk, dir) {
		return dir, dir
	}
	return filepath.Join(dir, string(Server)), filepath.Join(dir, string(Broker))
}

// WarnOfTwoClusters logs if dir has brokers in both layouts. brokers is the root that the caller has taken.
func WarnOfTwoClusters(disk vfs.FS, dir, brokers string, log *slog.Logger) {
	if hasSplitLayout(disk, dir) && hasBroker1(disk, dir) {
		log.Warn("the directory holds two clusters: vivarium up opens the one in mq/ and zk/, and a program the other",
			"directory", dir, "opened", filepath.Join(brokers, Broker.Name(1)), "cure", "move one of them to a directory of its own")
	}
}

func hasSplitLayout(disk vfs.FS, dir string) bool {
	return dir != "" && hasBroker1(disk, filepath.Join(dir, string(Broker)))
}

func hasBroker1(disk vfs.FS, dir string) bool { return isDir(disk, filepath.Join(dir, Broker.Name(1))) }

func isDir(disk vfs.FS, dir string) bool {
	_, err := cmp.Or(disk, vfs.OS).ReadDir(dir)
	return err == nil // the start reports a directory that cannot be read
}
