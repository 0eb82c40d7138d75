package kafkacfg

import (
	"os"
	"path/filepath"
)

// dirs are the directories that the file names, and the key that does.
func (f *File) dirs() (key string, dirs []string) {
	key = f.first("log.dirs", "log.dir")
	return key, split(f.Value(key), ",")
}

// DataDir returns the directory of log.dirs that the broker uses: the one that it has used before, else the first.
func (f *File) DataDir(used func(dir string) bool) string {
	key, dirs := f.dirs()
	if len(dirs) == 0 {
		f.Fail(key, "names no directory")
		return ""
	}
	for _, dir := range dirs {
		if used(dir) {
			return dir
		}
	}
	for _, dir := range dirs {
		if _, err := os.Stat(filepath.Join(dir, "meta.properties")); err == nil {
			f.Fail(key, "%s has the logs of an Apache Kafka, which this broker cannot read: name another directory, and move the topics with vivarium copy", dir)
		}
	}
	return dirs[0]
}

// CheckID refuses a broker.id that the cluster may give to a broker without one.
func (f *File) CheckID() {
	id, most := number(f.Value("broker.id")), number(f.Value("reserved.broker.max.id"))
	if id > most && f.Value("broker.id.generation.enable") == "true" {
		f.Fail("broker.id", "%d is above reserved.broker.max.id, %d: raise that, or set broker.id.generation.enable=false", id, most)
	}
}
