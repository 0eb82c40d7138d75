package harness

import (
	"bytes"
	"path"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// FilesWith returns the files below name that contain text.
func FilesWith(disk vfs.FS, name, text string) (found []string) {
	names, _ := disk.ReadDir(name)
	for _, base := range names {
		found = append(found, FilesWith(disk, path.Join(name, base), text)...)
	}
	if data, _ := vfs.ReadFile(disk, name, 1<<20); bytes.Contains(data, []byte(text)) {
		found = append(found, name)
	}
	return found
}
