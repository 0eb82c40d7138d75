package kafkacfg

import (
	"os"
	"path/filepath"
	"slices"
)

// DataDirs returns the directories of log.dirs without duplicates. used reports whether this broker has used a
// directory before. A directory with Apache Kafka's logs is an error, unless the broker has used one of the others;
// then it is skipped with a warning.
func (f *File) DataDirs(used func(dir string) bool) (first string, others []string) {
	key := f.first("log.dirs", "log.dir")
	named := split(f.Value(key), ",")
	if len(named) == 0 {
		f.Fail(key, "names no directory")
	}
	seen := map[string]bool{}
	for _, dir := range named {
		_, err := os.Stat(filepath.Join(dir, "meta.properties"))
		switch apache := err == nil && !used(dir); {
		case seen[filepath.Clean(dir)]:
			f.warn(key, "names %s twice", dir)
		case apache && slices.ContainsFunc(named, used):
			f.warn(key, "%s is not used: it has the logs of an Apache Kafka", dir)
		case apache:
			f.Fail(key, "%s has the logs of an Apache Kafka, which this broker cannot read: name another directory, and move the topics with vivarium copy", dir)
		case first == "":
			first = dir
		default:
			others = append(others, dir)
		}
		seen[filepath.Clean(dir)] = true
	}
	return first, others
}

// CheckID records an error if broker.id lies in the range from which the cluster generates ids.
func (f *File) CheckID() {
	id, most := number(f.Value("broker.id")), number(f.Value("reserved.broker.max.id"))
	if id > most && f.Value("broker.id.generation.enable") == "true" {
		f.Fail("broker.id", "%d is above reserved.broker.max.id, %d: raise that, or set broker.id.generation.enable=false", id, most)
	}
}
