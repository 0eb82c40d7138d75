package walcli

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file recognizes directories by the names of their files, some of which may be lost:
//
//	a log                  MANIFEST, LOCK, *.seg
//	a broker               broker.json, lock, topics/
//	a ZooKeeper server     myid, epochs, base.*, snapshot.*, and log/ unless the server has a dataLogDir
//	a cluster or a node    mq-ID/ and zk-ID/; a cluster also has the file members

// belongsToBroker reports whether a directory is a broker's. It may be empty or gone, if its cluster lists it as a
// member.
func belongsToBroker(dir string) bool {
	return isBrokerDir(dir) || slices.Contains(listedBrokers(filepath.Dir(dir)), dir)
}

// listedBrokers returns the directories of the brokers that a cluster's directory should have.
func listedBrokers(root string) (dirs []string) {
	for _, name := range clusterdir.Listed(vfs.OS, root) {
		if clusterdir.Broker.Matches(name) {
			dirs = append(dirs, filepath.Join(root, name))
		}
	}
	return dirs
}

func isBrokerDir(dir string) bool {
	_, topicsErr := os.Stat(filepath.Join(dir, "topics"))
	return hasFile(dir, func(name string) bool { return name == "broker.json" || (name == "lock" && topicsErr == nil) })
}

// looksLikeServerDir reports whether dir is a ZooKeeper server's dataDir, even if some of its files are lost. Files
// named damaged-* and repairing-* are the markers of a server that is replacing its damaged files.
func looksLikeServerDir(dir string) bool {
	hasState := hasFile(dir, func(name string) bool {
		return slices.ContainsFunc([]string{"epochs", "base.", "snapshot.", "damaged-", "repairing-"}, func(prefix string) bool {
			return strings.HasPrefix(name, prefix)
		})
	})
	return hasState && (isWALDir(filepath.Join(dir, "log")) || hasFileNamed(dir, "myid"))
}

// isServerDir reports whether dir is the dataDir of one of our ZooKeeper servers. It is stricter than
// looksLikeServerDir: myid must exist, and so must a file that Apache ZooKeeper does not write.
func isServerDir(dir string) bool {
	return hasFileNamed(dir, "myid") &&
		hasFile(dir, func(name string) bool { return name == "epochs" || strings.HasPrefix(name, "base.") })
}

func serverID(dir string) string {
	id, _ := os.ReadFile(filepath.Join(dir, "myid")) // zk.CheckDataDir reports an error
	return strings.TrimSpace(string(id))
}

// isWALDir reports whether dir has files of package wal. Other stores have a LOCK too, so LOCK counts only if it is the
// only file.
func isWALDir(dir string) bool {
	if hasFile(dir, func(name string) bool { return name == "MANIFEST" || filepath.Ext(name) == ".seg" }) {
		return true
	}
	isForeign := func(name string) bool { return name != "LOCK" && name != "MANIFEST.tmp" }
	return hasFileNamed(dir, "LOCK") && !hasFile(dir, isForeign)
}

// hasFile reports whether dir has a file with a matching name. It ignores what operating systems and tools leave there.
func hasFile(dir string, named func(name string) bool) bool {
	entries, _ := os.ReadDir(dir) // the check or repair of dir reports the error
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !e.IsDir() && !litter.Is(e.Name()) && named(e.Name()) })
}

func hasFileNamed(dir, want string) bool {
	return hasFile(dir, func(name string) bool { return name == want })
}
