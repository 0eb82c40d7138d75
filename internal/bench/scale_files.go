package bench

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A broker packs small replicas into one shared journal. Scaling.Grow writes grownBytes to each partition, so that
// every replica needs files of its own. This file measures the same file operations without a broker, as a lower bound.

const (
	// fileWorkers is how many replicas Files works on at a time, which keeps a disk's queue full.
	fileWorkers    = 32
	smallFileBytes = 100
)

// replicaFiles are the files of a replica that has outgrown the journal, with their sizes.
var replicaFiles = []struct {
	name  string
	bytes int
}{{"meta", smallFileBytes}, {"log/MANIFEST", smallFileBytes}, {"log/00000001.seg", smallFileBytes + grownBytes}}

// Files measures the least time that Grow and the restart after it could take: what the file system needs to create,
// write and read the same files. Nothing is durable before one sync at the end, so a crash would leave them in any
// state.
func (s *Scaling) Files(ctx context.Context) {
	syscall.Sync() // so that earlier writes are not measured
	value := payload(smallFileBytes + grownBytes)
	s.measureFiles(ctx, rowFilesCreate, os.O_RDWR|os.O_CREATE, func(vfs.File, []byte) error { return nil })
	s.measureFiles(ctx, rowFilesWrite, os.O_RDWR, func(f vfs.File, buf []byte) error {
		_, err := f.WriteAt(value[:len(buf)], 0)
		return err
	})
	s.measureFiles(ctx, rowFilesRead, os.O_RDONLY, func(f vfs.File, buf []byte) error {
		if len(buf) > smallFileBytes { // a segment: after a crash, a log reads it past the page cache
			if err := f.(vfs.CacheDropper).DropCache(); err != nil {
				return err
			}
		}
		_, err := f.ReadAt(buf, 0)
		return err
	})
}

// measureFiles opens every file of every replica, and calls use with a buffer of the file's size.
func (s *Scaling) measureFiles(ctx context.Context, row, flag int, use func(f vfs.File, buf []byte) error) {
	const brokers = 3 // each has a replica of all s.Size partitions
	s.measure(ctx, row, timed(func(ctx context.Context) error {
		var workers errgroup.Group
		for first := range fileWorkers {
			workers.Go(func() (err error) {
				buf := make([]byte, smallFileBytes+grownBytes)
				for i := first; i < brokers*s.Size && err == nil; i += fileWorkers {
					dir := filepath.Join(s.Dir, "replicas-"+strconv.Itoa(i%brokers), strconv.Itoa(i/brokers))
					err = cmp.Or(ctx.Err(), useReplica(dir, flag, buf, use))
				}
				return err
			})
		}
		err := workers.Wait()
		if flag != os.O_RDONLY {
			syscall.Sync()
		}
		return err
	}))
}

func useReplica(dir string, flag int, buf []byte, use func(f vfs.File, buf []byte) error) error {
	if flag&os.O_CREATE != 0 {
		if err := cmp.Or(vfs.OS.MkdirAll(dir, 0o700), vfs.OS.MkdirAll(filepath.Join(dir, "log"), 0o700)); err != nil {
			return err
		}
	}
	for _, file := range replicaFiles {
		f, err := vfs.OS.OpenFile(filepath.Join(dir, file.name), flag, 0o600)
		if err != nil {
			return err
		}
		if err := errors.Join(use(f, buf[:file.bytes]), f.Close()); err != nil {
			return err
		}
	}
	return nil
}
