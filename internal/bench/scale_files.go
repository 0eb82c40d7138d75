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

// Files takes the floors of Grow and of the start after it: what the file system needs for the same directories, files
// and bytes. Nothing is durable before one sync at the end, so a crash would leave them in any state.
func (s *Scaling) Files(ctx context.Context) {
	syscall.Sync() // what others have written
	value := payload(smallFileBytes + grownBytes)
	s.measureFiles(ctx, rowFilesCreate, os.O_RDWR|os.O_CREATE, func(vfs.File, []byte) error { return nil })
	s.measureFiles(ctx, rowFilesWrite, os.O_RDWR, func(f vfs.File, buf []byte) error {
		_, err := f.WriteAt(value[:len(buf)], 0)
		return err
	})
	s.measureFiles(ctx, rowFilesRead, os.O_RDONLY, func(f vfs.File, buf []byte) error {
		if len(buf) > smallFileBytes { // as a log does after a crash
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
	s.measure(ctx, row, timed(func(ctx context.Context) error {
		var workers errgroup.Group
		for first := range fileWorkers {
			workers.Go(func() (err error) {
				buf := make([]byte, smallFileBytes+grownBytes)
				for i := first; i < 3*s.Size && err == nil; i += fileWorkers {
					dir := filepath.Join(s.Dir, "replicas-"+strconv.Itoa(i%3), strconv.Itoa(i/3))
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
