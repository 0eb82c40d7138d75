package dircheck

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A replica's files are in topics/TOPIC-ID/PARTITION. A packed replica has no such directory on the disk: its files are
// inside a journal that many partitions share, which packfs presents as a file system.

// Replica describes the files of one replica. Its fields are documented at mq.StoredReplica.
type Replica struct {
	Topic     string
	Partition int32
	Path      string
	Bytes     int64
	Packed    bool
}

// List returns the replicas that have files in a stopped broker's data directory, by topic and partition.
func List(disk vfs.FS, dir string) (all []Replica, err error) {
	unlock, err := lockIfPresent(vfs.LockShared, disk, dir)
	if err != nil {
		return nil, fmt.Errorf("%s: the broker must not run: %w", dir, err)
	}
	defer unlock()
	if err := logdir.CheckVersion(disk, dir); err != nil {
		return nil, err
	}

	names := logdir.TopicNames(disk, dir)
	topics := filepath.Join(dir, topicsDir)
	logs := disk // also shows the partitions that are packed into the journal, if there is one
	if _, err := disk.ReadDir(filepath.Join(topics, packfs.JournalDir)); err == nil {
		packed := packfs.Open(packfs.Config{Disk: disk, Root: topics, MarkerFile: partition.MarkerFile, ReadOnly: true})
		defer packed.Close()
		if err := packed.Err(); err != nil {
			return nil, err
		}
		logs = packed
	}

	ids, err := logs.ReadDir(topics)
	if err != nil {
		return nil, err
	}
	for _, text := range ids {
		id, err := zklayout.ParseID(text)
		if err != nil {
			continue
		}
		numbers, err := logs.ReadDir(filepath.Join(topics, text))
		if err != nil {
			return nil, err
		}
		for _, number := range numbers {
			n, err := strconv.ParseUint(number, 10, 31)
			// A deleted replica leaves its directory behind if other programs have put files there.
			if err != nil || partition.OnlyForeign(logs, filepath.Join(topics, text, number)) {
				continue
			}
			r := Replica{Topic: names[id], Partition: int32(n), Path: filepath.Join(topics, text, number)}
			if r.Bytes, err = treeBytes(logs, r.Path); err != nil {
				return nil, err
			}
			_, err = disk.ReadDir(r.Path)
			r.Packed = err != nil // the disk itself has no such directory
			all = append(all, r)
		}
	}

	slices.SortStableFunc(all, func(a, b Replica) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(filepath.Dir(a.Path), filepath.Dir(b.Path)), cmp.Compare(a.Partition, b.Partition))
	})
	return all, nil
}

// treeBytes returns the size of a file, or of all files below a directory.
func treeBytes(disk vfs.FS, path string) (total int64, _ error) {
	names, err := disk.ReadDir(path)
	if err != nil { // not a directory
		f, err := disk.OpenFile(path, os.O_RDONLY, 0)
		if err != nil {
			return 0, err
		}
		defer f.Close()
		return f.Size()
	}
	for _, name := range litter.Without(names) {
		n, err := treeBytes(disk, filepath.Join(path, name))
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}
