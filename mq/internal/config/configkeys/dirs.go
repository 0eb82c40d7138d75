package configkeys

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// This file reads the keys that name data directories. A file that was copied from Apache Kafka still names Kafka's
// directories, whose format this broker cannot read, so each directory is checked for foreign data.
//
// A KRaft file starts a node: a broker with its own ZooKeeper server, whose data is in a subdirectory zk-ID. A file
// with zookeeper.connect starts a standalone broker.

// DataDirs returns the directories of log.dirs without duplicates. used reports whether this broker has used a
// directory before. A directory with Apache Kafka's logs is an error, unless the broker has used one of the others;
// then it is skipped with a warning.
func (f *File) DataDirs(used func(dir string) bool) (first string, others []string) {
	key := f.firstSet("log.dirs", "log.dir")
	named := split(f.Value(key), ",")
	if len(named) == 0 {
		f.Fail(key, "names no directory")
	}

	seen := map[string]bool{}
	for _, dir := range named {
		belongsToApache := hasApacheData(dir) && !used(dir)
		switch {
		case seen[filepath.Clean(dir)]:
			f.warn(key, "names %s twice", dir)
		case belongsToApache && slices.ContainsFunc(named, used):
			f.warn(key, "%s is not used: it has the logs of an Apache Kafka", dir)
		case belongsToApache:
			f.refuseApacheData(key, dir)
		case first == "":
			first = dir
		default:
			others = append(others, dir)
		}
		if !f.KRaft() && hasServerDir(dir) {
			f.warn(key, "%s has the data of a node, which a broker with zookeeper.connect does not read", dir)
		}
		seen[filepath.Clean(dir)] = true
	}
	return first, others
}

// NodeDirs returns the directories of log.dirs without duplicates, and the directory for the ensemble's data. The
// latter is metadata.log.dir, or else the log directory that has such data, or else the first log directory. It is an
// error if Apache Kafka or a standalone broker has used a directory. used reports whether a broker has used one.
func (f *File) NodeDirs(used func(dir string) bool) (logs []string, metadata string) {
	const metadataKey = "metadata.log.dir"
	if metadata = f.Value(metadataKey); metadata != "" && hasApacheData(metadata) {
		f.refuseApacheData(metadataKey, metadata)
	}
	// DataDirs only warns of Apache's data beside a used directory. For a node, such data is always an error.
	noneUsed := func(string) bool { return false }
	first, others := f.DataDirs(noneUsed)
	logs = append([]string{first}, others...)
	for _, dir := range logs {
		if dir != "" && used(dir) {
			f.Fail(f.firstSet("log.dirs", "log.dir"), "%s has the data of a broker with zookeeper.connect, whose metadata a node would lack: "+
				"name an empty directory, and move the topics with vivarium copy", dir)
		}
		if hasServerDir(dir) {
			metadata = cmp.Or(metadata, dir)
		}
	}
	return logs, cmp.Or(metadata, first)
}

var serverDirName = lazy.Regexp{Expr: `^zk-[0-9]+$`}

// hasServerDir reports whether a node keeps its ensemble's data in dir.
func hasServerDir(dir string) bool {
	entries, _ := os.ReadDir(dir)
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return serverDirName.Get().MatchString(e.Name()) })
}

// kraftFiles are the entries that only KRaft puts into a data directory.
var kraftFiles = []string{"__cluster_metadata-0", "bootstrap.checkpoint"}

// IsApacheData reports whether an entry of a data directory shows that Apache Kafka has formatted or used it.
func IsApacheData(name string) bool {
	return name == "meta.properties" || slices.Contains(kraftFiles, name)
}

func hasEntry(dir string, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
}

func hasApacheData(dir string) bool {
	return hasEntry(dir, "meta.properties") || hasEntry(dir, kraftFiles...)
}

func (f *File) refuseApacheData(key, dir string) {
	if f.KRaft() || hasEntry(dir, kraftFiles...) {
		f.Fail(key, "%s is a data directory of Apache Kafka (KRaft), which this broker cannot read: "+
			"name an empty directory, which needs no kafka-storage.sh format, and move the topics with vivarium copy", dir)
		return
	}
	f.Fail(key, "%s has the logs of an Apache Kafka, which this broker cannot read: name another directory, and move the topics with vivarium copy", dir)
}
