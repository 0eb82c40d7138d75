package logdir

import (
	"fmt"
	"path"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file lets offline tools, such as vivarium repair, read the small files at the top of a data directory without
// opening the directory as a broker does.

// Owner is the part of a data directory's identity file that names the directory and its cluster.
type Owner struct {
	Directory zklayout.ID
	Cluster   string // empty until the broker has first reached ZooKeeper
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

// CheckOwnFiles returns an error for each of these files that is damaged or cannot be read:
//
//   - stagesFile lists the partitions that are being moved between data directories.
//   - relaxedFile lists the topics that acknowledge records before they are synced.
//
// The caller can only report the damage, because only a starting broker can rewrite these files.
func CheckOwnFiles(disk vfs.FS, dir string) (damage []error) {
	if _, err := readStages(disk, path.Join(dir, stagesFile)); err != nil {
		damage = append(damage, fmt.Errorf("%s: %w", path.Join(dir, stagesFile), err))
	}
	if err := checkRelaxed(disk, path.Join(dir, relaxedFile)); err != nil {
		damage = append(damage, fmt.Errorf("%s: %w", path.Join(dir, relaxedFile), err))
	}
	return damage
}

func checkRelaxed(disk vfs.FS, name string) error {
	data, err := vfs.ReadFile(disk, name, relaxedBytesMax)
	if err != nil {
		return ignoreNotExist(err)
	}
	_, err = decodeIDs(data)
	return err
}
