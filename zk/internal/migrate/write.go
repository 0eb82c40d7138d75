package migrate

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"math/bits"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/apache"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

const (
	apacheVersion2      = "version-2"
	apacheMyID          = "myid"
	apacheCurrentEpoch  = "currentEpoch"
	apacheAcceptedEpoch = "acceptedEpoch"

	// apacheFieldBytesMax is the default of Apache ZooKeeper's jute.maxbuffer, which limits a znode's data.
	apacheFieldBytesMax = 0xfffff
)

// CheckEmpty returns an error if dir contains anything but a myid file.
func CheckEmpty(dir string) error {
	if info, err := os.Stat(dir); err == nil && !info.IsDir() { // to ReadDir, Windows reports a file as missing
		return fmt.Errorf("zk: export: %s: not a directory", dir)
	}
	names, err := vfs.OS.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("zk: export: %w", err)
	}
	for _, n := range litter.Without(names) {
		if n != apacheMyID {
			return fmt.Errorf("zk: export: %s: directory is not empty: it has %s", dir, n)
		}
	}
	return nil
}

// Write exports a tree as a data directory of Apache ZooKeeper. It creates dir/version-2 by one rename, because a
// server that found the epoch files without the snapshot would start with an empty tree.
func Write(dir string, t *tree.Tree, epochs zab.Epochs) error {
	made := filepath.Join(dir, apacheVersion2)
	unfinished := made + ".tmp"
	if err := vfs.MakeDir(vfs.OS, unfinished); err != nil {
		return err
	}

	snapshotName := fmt.Sprintf("snapshot.%x", uint64(t.Applied()))
	isWritten := func(file string) bool {
		file = sweep.WithoutTemp(file)
		return file == snapshotName || file == apacheCurrentEpoch || file == apacheAcceptedEpoch
	}
	abort := func(err error) error { return errors.Join(err, sweep.Dir(vfs.OS, unfinished, isWritten)) }

	if err := writeSnapshot(filepath.Join(unfinished, snapshotName), t); err != nil {
		return abort(err)
	}
	if err := writeEpochs(unfinished, epochs, zab.Zxid(t.Applied())); err != nil {
		return abort(err)
	}
	if err := vfs.OS.Rename(unfinished, made); err != nil {
		return abort(err)
	}
	return vfs.SyncDir(vfs.OS, dir)
}

func writeSnapshot(path string, t *tree.Tree) error {
	snap := t.Snapshot()
	defer snap.Close()
	sessions := make(map[int64]int32)
	for _, s := range t.Sessions(nil) {
		sessions[s.ID] = s.Timeout
	}
	return vfs.ReplaceFile(vfs.OS, path, func(f vfs.File) error {
		return apache.WriteSnapshot(writeback.NewStream(f), t.Applied(), sessions, apacheNodes(snap))
	})
}

// writeEpochs writes the two epoch files. Apache's server refuses to start if an epoch is below that of the last zxid.
func writeEpochs(dir string, epochs zab.Epochs, last zab.Zxid) error {
	current := max(epochs.Current, last.Epoch())
	accepted := max(epochs.Accepted, current)
	if err := vfs.WriteFile(vfs.OS, filepath.Join(dir, apacheCurrentEpoch), fmt.Append(nil, current)); err != nil {
		return err
	}
	return vfs.WriteFile(vfs.OS, filepath.Join(dir, apacheAcceptedEpoch), fmt.Append(nil, accepted))
}

// apacheNodes iterates over a snapshot's znodes as Apache ZooKeeper stores them.
func apacheNodes(snap *tree.Snapshot) iter.Seq2[string, *apache.Node] {
	return func(yield func(string, *apache.Node) bool) {
		var n apache.Node
		for z := range snap.Znodes() {
			// Apache's snapshots store the number of children ever created as the cversion.
			n = apache.Node{
				Data: z.Data, ACL: z.ACL, Czxid: z.Czxid, Mzxid: z.Mzxid, Pzxid: z.Pzxid, Ctime: z.Ctime, Mtime: z.Mtime,
				Version: z.Version, Cversion: z.Creates, Aversion: z.Aver,
			}
			switch {
			case z.Session != 0:
				n.Owner = apache.Ephemeral.Owner(z.Session)
			case z.Container:
				n.Owner = apache.Container.Owner(0)
			case z.TTL != 0:
				n.Owner = apache.TTL.Owner(z.TTL)
			}
			if z.Path == tree.ConfigPath {
				n.Data = []byte{} // the configuration names the old servers
			}
			if !yield(z.Path, &n) {
				return
			}
		}
	}
}

// Options returns the JVM options that Apache ZooKeeper needs in order to load the tree.
func Options(t *tree.Tree) (options []string) {
	snap := t.Snapshot()
	defer snap.Close()
	hasTTL, longest := false, 0
	for z := range snap.Znodes() {
		hasTTL = hasTTL || z.TTL != 0
		longest = max(longest, len(z.Data))
	}
	if hasTTL {
		options = append(options, "-Dzookeeper.extendedTypesEnabled=true")
	}
	if longest > apacheFieldBytesMax {
		options = append(options, fmt.Sprintf("-Djute.maxbuffer=%d", 1<<bits.Len(uint(longest))))
	}
	return options
}
