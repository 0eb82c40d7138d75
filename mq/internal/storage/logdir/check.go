package logdir

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Owner is the part of a data directory's identity file that names the directory and its cluster.
type Owner struct {
	Directory zklayout.ID
	Cluster   string // empty before the first session
}

// ReadOwner reads the identity file of a stopped broker's directory.
func ReadOwner(disk vfs.FS, dir string) (Owner, error) {
	name := path.Join(dir, identityFile)
	data, err := vfs.ReadFile(disk, name, identityBytesMax)
	if err != nil {
		return Owner{}, err
	}
	id, err := decodeIdentity(data)
	if err != nil {
		return Owner{}, fmt.Errorf("%s: %w", name, err)
	}
	return Owner{id.Directory, id.Cluster}, nil
}

// CheckOwnFiles checks a stopped broker's lists of moves and of relaxed topics. Only a starting broker can rewrite
// those.
func CheckOwnFiles(disk vfs.FS, dir string) (damage []error) {
	check := func(name string, bytesMax int64, decode func([]byte) error) {
		data, err := vfs.ReadFile(disk, path.Join(dir, name), bytesMax)
		if err == nil {
			err = decode(data)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			damage = append(damage, fmt.Errorf("%s: %w", path.Join(dir, name), err))
		}
	}
	check(stagesFile, stagesBytesMax, func(data []byte) error { _, err := decodeStages(data); return err })
	check(relaxedFile, relaxedBytesMax, func(data []byte) error {
		for line := range strings.Lines(string(data)) {
			if _, err := zklayout.ParseID(strings.TrimSuffix(line, "\n")); err != nil {
				return err
			}
		}
		return nil
	})
	return damage
}
