package logdir

import (
	"path"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// namesFile has a line "ID NAME" for each topic of the broker. It names topics without the ensemble: for tools, and
// after the ensemble has forgotten them.
const (
	namesFile     = "topic-names"
	namesBytesMax = 64 << 20
)

// SaveTopicNames writes the names of the broker's topics if they have changed. After a failure the next call tries
// again.
func (d *Dir) SaveTopicNames(names map[zklayout.ID]string) {
	lines := make([]string, 0, len(names))
	for id, name := range names {
		lines = append(lines, id.String()+" "+name+"\n")
	}
	slices.Sort(lines)
	text := strings.Join(lines, "")

	d.saveLock <- struct{}{}
	defer func() { <-d.saveLock }()
	if text != d.savedNames && vfs.WriteFile(d.fs, d.name(namesFile), []byte(text)) == nil {
		d.savedNames = text
	}
}

// TopicNames returns the names that a broker has saved in a data directory, as far as they are readable.
func TopicNames(disk vfs.FS, dir string) map[zklayout.ID]string {
	names := map[zklayout.ID]string{}
	data, _ := vfs.ReadFile(disk, path.Join(dir, namesFile), namesBytesMax) // without the file, topics are shown by id
	for line := range strings.Lines(string(data)) {
		if words := strings.Fields(line); len(words) == 2 {
			if id, err := zklayout.ParseID(words[0]); err == nil {
				names[id] = words[1]
			}
		}
	}
	return names
}
